//! A bounded pool of threads for jobs that wait for the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle};

use latitude_storage::Job;
use parking_lot::{Condvar, Mutex};

/// Runs jobs in the order of their arrival, and starts its threads on demand. Dropping the pool waits for all
/// jobs.
pub(crate) struct Pool {
    name: &'static str,
    threads_max: usize,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: Vec<JoinHandle<()>>,
    is_closed: bool,
}

impl Pool {
    pub(crate) fn new(name: &'static str, threads_max: usize) -> Self {
        Self { name, threads_max, shared: Arc::default() }
    }

    pub(crate) fn spawn(&self, job: Job) {
        let mut state = self.shared.state.lock();
        if !self.shared.changed.notify_one() && state.threads.len() < self.threads_max {
            let shared = Arc::clone(&self.shared);
            state
                .threads
                .extend(Builder::new().name(self.name.into()).spawn(move || shared.work()));
        }
        if state.threads.is_empty() {
            // The system refuses to start a thread.
            drop(state);
            return job();
        }
        state.jobs.push_back(job);
    }
}

impl Shared {
    fn work(&self) {
        let mut state = self.state.lock();
        loop {
            match state.jobs.pop_front() {
                Some(job) => parking_lot::MutexGuard::unlocked(&mut state, job),
                None if state.is_closed => return,
                None => self.changed.wait(&mut state),
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let threads = {
            let mut state = self.shared.state.lock();
            state.is_closed = true;
            std::mem::take(&mut state.threads)
        };
        self.shared.changed.notify_all();
        // A job may hold the last reference to the engine, and a thread cannot wait for itself.
        for other in threads.into_iter().filter(|it| it.thread().id() != thread::current().id()) {
            // A panic of the thread was already reported.
            let _ = other.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::{Barrier, mpsc};

    use super::*;

    #[test]
    fn jobs_run_concurrently_on_a_bounded_number_of_threads_and_end_before_the_pool() {
        let pool = Pool::new("test", 3);
        let (barrier, (sender, ran)) = (Arc::new(Barrier::new(3)), mpsc::channel());
        for _ in 0..30 {
            let (barrier, sender) = (Arc::clone(&barrier), sender.clone());
            pool.spawn(Box::new(move || {
                barrier.wait();
                sender.send(thread::current().id()).unwrap();
            }));
        }
        drop(pool);
        let threads: Vec<_> = ran.try_iter().collect();
        assert_eq!((threads.len(), HashSet::<_>::from_iter(threads).len()), (30, 3));
    }

    #[test]
    fn a_job_may_drop_its_own_pool() {
        let pool = Arc::new(Pool::new("test", 1));
        let ((release, released), (sender, ended)) = (mpsc::channel(), mpsc::channel());
        let last = Arc::clone(&pool);
        pool.spawn(Box::new(move || {
            released.recv().unwrap();
            drop(last);
            sender.send(()).unwrap();
        }));
        drop(pool);
        release.send(()).unwrap();
        assert_eq!(ended.recv(), Ok(()));
    }
}
