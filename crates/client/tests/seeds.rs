//! Seeds that are far away, that are load balancers, or that stand for several machines.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_client::{Client, Error, Level, Rate, Reason};
use latitude_rpc::net::{Connection, Incoming, Net};
use latitude_rpc::status_from_error;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Act, Cluster, MemoryNet, NODES, address};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_new_client_does_not_wait_for_distant_seeds() {
    let cluster = Cluster::start().await;
    cluster.place(1, "ap", Duration::from_millis(600));
    cluster.place(2, "us", Duration::from_millis(400));
    let builder = Client::builder().seeds(NODES.map(address)).region("eu").random_seed(1);
    let zones = builder.net(Arc::clone(&cluster.net) as _).build().keyspace("zones");
    let answer = zones.with_level(Level::Causal).get("a").await.unwrap();
    assert_eq!(answer.latency, Duration::from_millis(20));
}

const BALANCER: &str = "balancer:7400";

/// A network in which only the balancer is reachable.
struct Balanced {
    net: Arc<MemoryNet>,
    /// The node that gets new connections.
    ready: AtomicU32,
}

impl Net for Balanced {
    fn dial(&self, to: &str) -> BoxFuture<'static, io::Result<Connection>> {
        match to {
            BALANCER => self.net.dial(&address(self.ready.load(Ordering::Relaxed))),
            _ => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
        }
    }

    fn listen(&self, at: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        self.net.listen(at)
    }
}

#[tokio::test(start_paused = true)]
async fn behind_a_balancer_a_client_leaves_a_node_that_cannot_serve() {
    for reason in [Reason::ShuttingDown, Reason::ClockUnsynced] {
        let (cluster, error) = (Cluster::start().await, Error::new(reason, "it cannot serve"));
        let net = Arc::new(Balanced { net: Arc::clone(&cluster.net), ready: AtomicU32::new(1) });
        let client =
            Client::builder().seeds([BALANCER]).net(Arc::clone(&net) as _).random_seed(1).build();
        client.keyspace("zones").put("a", "1").await.unwrap();

        net.ready.store(2, Ordering::Relaxed);
        cluster.set_default(1, Act::Fail(error.clone()));
        client.keyspace("zones").put("a", "2").await.unwrap();
        assert_eq!((cluster.seen().pop().unwrap().node, cluster.applied()), (2, 2));

        net.ready.store(3, Ordering::Relaxed);
        cluster.fail_admin(2, status_from_error(&error));
        assert_eq!(client.admin().status().await.unwrap().node, 3);
    }
}

const NAME: &str = "db:7400";

/// A network in which only a name for all nodes is reachable. The first node is near, and the others are not.
struct OneName {
    net: Arc<MemoryNet>,
    /// Whether the near node has an untrusted certificate, and the other addresses drop packets.
    is_untrusted: bool,
}

impl OneName {
    fn client(cluster: &Cluster, is_untrusted: bool) -> Client {
        let net = Arc::new(Self { net: Arc::clone(&cluster.net), is_untrusted });
        Client::builder().seeds([NAME]).net(net).random_seed(1).build()
    }
}

impl Net for OneName {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn resolve(&self, to: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let addresses = if to == NAME { NODES.map(address).to_vec() } else { vec![to.to_owned()] };
        Box::pin(async { Ok(addresses) })
    }

    fn dial_resolved(
        &self,
        to: &str,
        resolved: &str,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        if to != NAME {
            return self.dial(to);
        }
        let (net, resolved, is_untrusted) =
            (Arc::clone(&self.net), resolved.to_owned(), self.is_untrusted);
        Box::pin(async move {
            match (resolved == address(1), is_untrusted) {
                (true, true) => {
                    return Err(io::Error::new(
                        io::ErrorKind::PermissionDenied,
                        "unknown authority",
                    ));
                }
                (true, false) => {}
                (false, true) => sleep(120 * SECOND).await,
                (false, false) => sleep(SECOND / 4).await,
            }
            net.dial(&resolved).await
        })
    }

    fn listen(&self, at: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        self.net.listen(at)
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_machine_costs_a_new_client_of_its_name_one_attempt() {
    let cluster = Cluster::start().await;
    cluster.net.hold(&address(1));
    cluster.set_leader(2);
    let began = Instant::now();
    assert_eq!(OneName::client(&cluster, false).admin().status().await.unwrap().node, 2);
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
    let answer = OneName::client(&cluster, false).keyspace("zones").put("a", "1").await.unwrap();
    assert!(answer.latency < 2 * SECOND, "{:?}", answer.latency);

    cluster.net.hold(&address(2));
    assert_eq!(OneName::client(&cluster, false).admin().status().await.unwrap().node, 3);
}

#[tokio::test(start_paused = true)]
async fn a_client_returns_to_a_machine_that_has_hung_if_its_name_has_no_other() {
    let cluster = Cluster::start().await;
    cluster.net.hold(&address(1));
    let admin = OneName::client(&cluster, false).admin();
    assert_eq!(admin.status().await.unwrap().node, 2);
    cluster.net.release(&address(1));
    (2..=3).for_each(|node| cluster.net.refuse(&address(node)));
    sleep(SECOND).await;
    assert_eq!(admin.status().await.unwrap().node, 1);
}

#[tokio::test(start_paused = true)]
async fn silent_addresses_do_not_hide_the_certificate_error_of_their_name() {
    let cluster = Cluster::start().await;
    let error = OneName::client(&cluster, true).admin().status().await.unwrap_err();
    assert!(error.message.contains("unknown authority"), "{error}");
}

/// A network in which a connection takes 2 s to open, as TCP and TLS do over a very long distance.
struct SlowHandshake(Arc<MemoryNet>);

impl Net for SlowHandshake {
    fn dial(&self, to: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let dialed = self.0.dial(to);
        Box::pin(async move {
            // Each step starts only when the previous one is polled.
            sleep(SECOND).await;
            sleep(SECOND).await;
            dialed.await
        })
    }

    fn listen(&self, at: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        self.0.listen(at)
    }
}

fn distant_client(cluster: &Cluster) -> Client {
    let net = Arc::new(SlowHandshake(Arc::clone(&cluster.net)));
    Client::builder().seeds([address(1)]).net(net).random_seed(1).build()
}

#[tokio::test(start_paused = true)]
async fn the_first_call_of_any_kind_waits_for_a_slow_handshake() {
    let cluster = Cluster::start().await;
    let (client, rate) = (|| distant_client(&cluster), Rate::per_second(1, 1));
    let errors = [
        client().keyspace("zones").put("a", "1").await.err(),
        client().keyspace("zones").take_tokens("a", rate, 1).await.err(),
        client().admin().status().await.err(),
        client().status_of(&address(1)).await.err(),
        client().deltas_at(&address(1), "").await.err(),
    ];
    assert!(errors.iter().all(Option::is_none), "{errors:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_resumes_a_cancelled_handshake_gets_its_whole_timeout() {
    let cluster = Cluster::start().await;
    let client = distant_client(&cluster);
    timeout(SECOND / 2, client.status_of(&address(1))).await.unwrap_err();
    sleep(2 * SECOND).await;
    assert_eq!(client.status_of(&address(1)).await.unwrap().node, 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_cancelled_during_the_handshake_does_not_fail_a_later_one() {
    let cluster = Cluster::start().await;
    let client = distant_client(&cluster);
    timeout(SECOND / 2, client.status_of(&address(1))).await.unwrap_err();
    sleep(60 * SECOND).await;
    assert_eq!(client.status_of(&address(1)).await.unwrap().node, 1);
}
