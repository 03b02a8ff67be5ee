//! A bounded queue that allocates only for the messages in it.
//!
//! tokio's channel allocates blocks of 32 messages and cycles through them. A replica has several queues of
//! large messages, and they usually hold at most one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use openraft_rt::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::task::coop::cooperative;

/// An empty queue keeps capacity for at most this many messages.
const ROOM_KEPT: usize = 16;

/// The queue, as an implementation of openraft's `Mpsc`.
pub(crate) struct Queue;

pub(crate) struct Sender<T>(Arc<SenderGuard<T>>);

pub(crate) struct WeakSender<T>(Weak<SenderGuard<T>>);

pub(crate) struct Receiver<T>(Arc<Channel<T>>);

/// Closes the queue when the last sender is dropped.
struct SenderGuard<T>(Arc<Channel<T>>);

struct Channel<T> {
    /// The free capacity. The semaphore is fair, so waiting senders keep their order.
    room: Semaphore,
    state: Mutex<State<T>>,
}

struct State<T> {
    messages: VecDeque<T>,
    receiver: Option<Waker>,
    /// The receiver or the last sender is gone.
    is_closed: bool,
}

impl Mpsc for Queue {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }

    fn channel<T: OptionalSend>(buffer: usize) -> (Sender<T>, Receiver<T>) {
        let state = State { messages: VecDeque::new(), receiver: None, is_closed: false };
        let channel = Arc::new(Channel { room: Semaphore::new(buffer), state: Mutex::new(state) });
        (Sender(Arc::new(SenderGuard(Arc::clone(&channel)))), Receiver(channel))
    }
}

impl<T> Channel<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }

    /// Takes the next message. If there is none yet, `waker` is woken for it.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.state();
        let Some(message) = state.messages.pop_front() else {
            if state.is_closed {
                return Err(TryRecvError::Disconnected);
            }
            match (&mut state.receiver, waker) {
                (Some(known), Some(waker)) => known.clone_from(waker),
                (unknown, Some(waker)) => *unknown = Some(waker.clone()),
                (_, None) => {}
            }
            return Err(TryRecvError::Empty);
        };
        if state.messages.is_empty() {
            state.messages.shrink_to(ROOM_KEPT);
        }
        drop(state);
        self.room.add_permits(1);
        Ok(message)
    }
}

fn wake_receiver<T>(mut state: MutexGuard<'_, State<T>>) {
    let receiver = state.receiver.take();
    drop(state);
    if let Some(receiver) = receiver {
        receiver.wake();
    }
}

impl<T: OptionalSend> MpscSender<Queue, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let SenderGuard(channel) = &*self.0;
        let Ok(room) = channel.room.acquire().await else { return Err(SendError(message)) };
        room.forget();
        let mut state = channel.state();
        if state.is_closed {
            return Err(SendError(message));
        }
        state.messages.push_back(message);
        wake_receiver(state);
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::downgrade(&self.0))
    }
}

impl<T: OptionalSend> MpscWeakSender<Queue, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        self.0.upgrade().map(Sender)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        cooperative(poll_fn(|context| match self.0.take(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            taken => Poll::Ready(taken.ok()),
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.take(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T> Drop for SenderGuard<T> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.is_closed = true;
        wake_receiver(state);
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.room.close();
        let mut state = self.0.state();
        state.is_closed = true;
        let unread = (std::mem::take(&mut state.messages), state.receiver.take());
        // Drop the messages, because callers wait for replies to them. A message may hold a sender, so unlock
        // first.
        drop(state);
        drop(unread);
    }
}
