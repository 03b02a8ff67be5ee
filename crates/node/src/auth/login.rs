//! Creates passwords and tokens, and verifies them at a bounded cost.
//!
//! ```text
//!   password ─▶ accepted on this connection? ─▶ one at a time:
//!                   too many failures? ─▶ rejected before? ─▶ accepted here? ─▶ Argon2id
//! ```
//!
//! The failure limits are checked before the node's cache. Otherwise a guess would get a result without being
//! counted. A token has 256 random bits, so it needs neither a slow hash nor a limit on guesses.
//!
//! A repeated wrong password is no new guess and is not counted. Otherwise one client with an old password would lock
//! out every other client of its host.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use latitude_directory::TokenHash;
use latitude_ratelimit::Bucket;
use latitude_types::{Error, Rate, Reason};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, timeout};

use crate::auth::access_log;
use crate::host::ports::Secrets;
use crate::host::tasks::spawn_detached;

/// Wrong passwords from one host for one user.
const FAILURES_FOR_USER: Rate = Rate::per_second(1, 10);
/// Wrong passwords from one host for all users.
const FAILURES_OF_HOST: Rate = Rate::per_second(3, 30);
/// How many wrong passwords are remembered. A forgotten one counts once more.
const REJECTED_MAX: usize = 1024;
/// How long a check waits in the queue. The SDK times out on a node after one second.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(700);

/// A fast hash of a password and of its slow hash. Only in memory.
type Fingerprint = [u8; 32];

/// The password that was last accepted on a connection.
#[derive(Default)]
pub(crate) struct Remembered(Mutex<Option<Fingerprint>>);

/// A login attempt with a password.
pub(crate) struct Attempt {
    /// The client's address.
    pub(crate) from: Arc<str>,
    pub(crate) user: String,
    pub(crate) password: String,
    /// The hash in the user's record; `None` if there is no such user, or it has no password.
    pub(crate) hash: Option<String>,
}

/// Creates and verifies credentials.
pub(crate) struct Logins {
    secrets: Arc<dyn Secrets>,
    checker: Arc<tokio::sync::Mutex<Checker>>,
}

struct Checker {
    secrets: Arc<dyn Secrets>,
    started: Instant,
    /// By user.
    accepted: BTreeMap<String, Fingerprint>,
    /// Digests of the host, user and fingerprint of recent wrong passwords, the oldest first.
    rejected: VecDeque<[u8; 32]>,
    /// By host, and by host and user. The map stays small: each entry costs a slow hash and expires within
    /// seconds.
    failures: BTreeMap<(String, Option<String>), Bucket>,
}

impl Logins {
    pub(crate) fn new(secrets: Arc<dyn Secrets>) -> Self {
        let checker = Checker {
            secrets: Arc::clone(&secrets),
            started: Instant::now(),
            accepted: BTreeMap::new(),
            rejected: VecDeque::new(),
            failures: BTreeMap::new(),
        };
        Self { secrets, checker: Arc::new(checker.into()) }
    }

    /// A new token.
    pub(crate) fn new_token(&self) -> String {
        format!("lat_{}", hex::encode(self.secrets.random()))
    }

    /// The hash of a new password.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Error> {
        let hash = self.secrets.hash(password).await;
        hash.ok_or_else(|| Error::new(Reason::Internal, "the password could not be hashed"))
    }

    /// Whether the password is right. A wrong one is logged. A repeated wrong one is an error instead of `false`, and is
    /// not logged again, because its rate is not limited.
    pub(crate) async fn check(
        &self,
        attempt: Attempt,
        remembered: &Remembered,
    ) -> Result<bool, Error> {
        let hash = Sha256::digest(attempt.hash.as_deref().unwrap_or_default());
        let fingerprint = Sha256::new().chain_update(hash).chain_update(&attempt.password);
        let fingerprint: Fingerprint = fingerprint.finalize().into();
        if *remembered.0.lock() == Some(fingerprint) {
            return Ok(true);
        }
        let busy = || {
            let message = "the node is busy checking other passwords: retry, or use a token";
            Error::new(Reason::TooManyRequests, message).retry_after(QUEUE_TIMEOUT)
        };
        let locked = timeout(QUEUE_TIMEOUT, Arc::clone(&self.checker).lock_owned()).await;
        let mut checker = locked.map_err(|_| busy())?;
        // Use a separate task, so that cancelling the call neither releases the lock nor avoids the failure
        // count and the access log.
        let checked =
            spawn_detached(
                "password check",
                async move { checker.check(attempt, fingerprint).await },
            );
        let is_right = checked.await.map_err(|_| busy())??;
        if is_right {
            *remembered.0.lock() = Some(fingerprint);
        }
        Ok(is_right)
    }
}

impl Checker {
    async fn check(&mut self, attempt: Attempt, fingerprint: Fingerprint) -> Result<bool, Error> {
        let Attempt { from, user, password, hash } = attempt;
        let (now, host) =
            (self.started.elapsed(), from.rsplit_once(':').map_or("", |(host, _)| host));
        let limits = [
            ((host.to_owned(), Some(user.clone())), FAILURES_FOR_USER),
            ((host.to_owned(), None), FAILURES_OF_HOST),
        ];
        let waits = limits.iter().filter_map(|(of, _)| self.failures.get(of)?.check(now, 1).err());
        if let Some(wait) = waits.max() {
            let message =
                format!("too many wrong passwords came from {host}: check the password, and wait");
            return Err(Error::new(Reason::RateLimited, message).retry_after(wait));
        }
        // Check this after the limits, so that they also slow a search for another client's old password.
        let guess = Sha256::new().chain_update(fingerprint).chain_update(format!("{host} {user}"));
        let guess: [u8; 32] = guess.finalize().into();
        if self.rejected.contains(&guess) {
            return Err(wrong_password());
        }
        let is_right = match hash {
            Some(_) if self.accepted.get(&user) == Some(&fingerprint) => true,
            Some(hash) => self.secrets.verify(password, hash).await,
            None => {
                // The response time must not reveal which users exist.
                self.secrets.hash(password).await;
                false
            }
        };
        if is_right {
            self.accepted.insert(user, fingerprint);
        } else {
            access_log::wrong_password(&user, &from);
            if self.rejected.len() == REJECTED_MAX {
                self.rejected.pop_front();
            }
            self.rejected.push_back(guess);
            self.failures.retain(|_, bucket| !bucket.full_after(now).is_zero());
            for (of, rate) in limits {
                self.failures.entry(of).or_insert_with(|| Bucket::new(rate)).charge(now, 1);
            }
        }
        Ok(is_right)
    }
}

/// The error for a wrong password or an unknown user.
pub(crate) fn wrong_password() -> Error {
    Error::new(Reason::Unauthenticated, "the user or the password is wrong")
}

/// The hash of a token. The cluster stores only this.
pub(crate) fn token_hash(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

/// The name by which an operator revokes a token.
pub(crate) fn token_id(hash: &TokenHash) -> String {
    hex::encode(&hash[..4])
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use futures::future::{BoxFuture, join_all};
    use tokio::time::sleep;

    use super::*;
    use crate::host::adapters::SystemSecrets;

    /// Counts slow hashes. A password is its own hash.
    #[derive(Default)]
    struct Counted(AtomicUsize);

    impl Secrets for Counted {
        fn random(&self) -> [u8; 32] {
            [0; 32]
        }

        fn hash(&self, password: String) -> BoxFuture<'static, Option<String>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(5)).map(|()| Some(password)).boxed()
        }

        fn verify(&self, password: String, hash: String) -> BoxFuture<'static, bool> {
            self.hash(password).map(|made| made == Some(hash)).boxed()
        }
    }

    fn attempt(from: &str, user: &str, password: &str) -> Attempt {
        let hash = Some("right".into());
        Attempt { from: from.into(), user: user.into(), password: password.into(), hash }
    }

    /// On a new connection.
    async fn check(logins: &Logins, attempt: Attempt) -> Result<bool, Reason> {
        logins.check(attempt, &Remembered::default()).await.map_err(|error| error.reason)
    }

    #[tokio::test]
    async fn passwords_are_kept_as_salted_argon2id() {
        let logins = Logins::new(Arc::new(SystemSecrets));
        let hash = logins.hash("right".into()).await.unwrap();
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        assert_ne!(hash, logins.hash("right".into()).await.unwrap());
        for (password, is_right) in [("wrong", false), ("right", true), ("", false)] {
            let attempt = Attempt { hash: Some(hash.clone()), ..attempt("a:1", "ada", password) };
            assert_eq!(check(&logins, attempt).await, Ok(is_right));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_connections_cost_one_hash_and_a_changed_password_is_not_remembered() {
        let counted = Arc::new(Counted::default());
        let logins = Logins::new(counted.clone());
        let all = join_all((0..1000).map(|_| check(&logins, attempt("a:1", "ada", "right")))).await;
        assert!(all.iter().all(|checked| *checked == Ok(true)));
        assert_eq!(counted.0.load(Ordering::Relaxed), 1);
        let remembered = Remembered::default();
        for (hash, is_right) in [(Some("right"), true), (Some("new"), false), (None, false)] {
            let attempt = Attempt { hash: hash.map(Into::into), ..attempt("a:1", "ada", "right") };
            assert_eq!(logins.check(attempt, &remembered).await, Ok(is_right));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_guesses_count_and_lock_out_only_new_connections_of_that_host_and_user() {
        let logins = Logins::new(Arc::new(Counted::default()));
        let open = Remembered::default();
        assert_eq!(logins.check(attempt("a:1", "ada", "right"), &open).await, Ok(true));
        for port in 0..10 {
            let guess =
                check(&logins, attempt(&format!("a:{port}"), "ada", &format!("wrong {port}")));
            assert_eq!(guess.now_or_never(), None);
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(check(&logins, attempt("a:1", "ada", "right")).await, Err(Reason::RateLimited));
        assert_eq!(logins.check(attempt("a:1", "ada", "right"), &open).await, Ok(true));
        assert_eq!(check(&logins, attempt("b:1", "ada", "right")).await, Ok(true));
        assert_eq!(check(&logins, attempt("a:1", "bob", "right")).await, Ok(true));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(check(&logins, attempt("a:1", "ada", "right")).await, Ok(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_wrong_password_costs_one_attempt_and_locks_nobody_out() {
        let counted = Arc::new(Counted::default());
        let logins = Logins::new(counted.clone());
        assert_eq!(check(&logins, attempt("a:0", "ada", "old")).await, Ok(false));
        for port in 1..100 {
            let again = attempt(&format!("a:{port}"), "ada", "old");
            assert_eq!(check(&logins, again).await, Err(Reason::Unauthenticated));
        }
        assert_eq!(counted.0.load(Ordering::Relaxed), 1);
        assert_eq!(check(&logins, attempt("a:1", "ada", "right")).await, Ok(true));
        // The operator restores the old password.
        let restored = Attempt { hash: Some("old".into()), ..attempt("a:1", "ada", "old") };
        assert_eq!(check(&logins, restored).await, Ok(true));
    }

    #[tokio::test(start_paused = true)]
    async fn made_up_names_cost_a_bounded_number_of_hashes() {
        let counted = Arc::new(Counted::default());
        let logins = Logins::new(counted.clone());
        let unknown = |n: u32| Attempt { hash: None, ..attempt("a:1", &n.to_string(), "") };
        join_all((0..1000).map(|n| check(&logins, unknown(n)))).await;
        assert_eq!(counted.0.load(Ordering::Relaxed), 30);
    }
}
