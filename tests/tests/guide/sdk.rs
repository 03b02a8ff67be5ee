//! Runs the Rust examples of `docs/guide/rust-sdk.md`. Each `rust` block of the page quotes this file.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use latitude_client::{
    Batch, Client, Commit, Credentials, Error, Event, Expected, FileError, Keyspace, Level, Number,
    Operation, Proof, Reason, ReceiptDetail, Reduce, Result, Scan, Session, Tls, Transaction, Tx,
};
use latitude_tests::fixture::turn;

use super::addresses::DEFAULT;
use super::shell::Shell;
use super::{ROOT, run_page};

const PAGE: &str = "docs/guide/rust-sdk.md";

/// Starts a node with TLS, and creates the user of [`log_in`].
const WITH_TLS: [&str; 7] = [
    "latitude certs init && latitude certs node 127.0.0.1 && latitude certs client root",
    "latitude certs client ada",
    "latitude start --certs certs --store encrypted --listen 127.0.0.1:7401 &",
    "export LATITUDE_TO=127.0.0.1:7401 LATITUDE_CA=certs/ca.crt LATITUDE_CERT=certs/client.root.crt",
    "latitude admin status --wait 1m",
    "latitude admin role create app --allow read,write",
    "echo 'correct horse' | latitude admin user create ada --role app --password",
];

#[test]
fn the_page_quotes_this_file() -> anyhow::Result<()> {
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let source = compact(include_str!("sdk.rs"));
    let page = fs::read_to_string(Path::new(ROOT).join(PAGE))?;
    let blocks = page.split("```rust\n").skip(1).filter_map(|after| after.split("```").next());
    let blocks: Vec<_> = blocks.collect();
    ensure!(!blocks.is_empty(), "{PAGE} has no Rust block");
    for block in blocks {
        ensure!(source.contains(&compact(block)), "this block of {PAGE} is not here:\n{block}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_run() -> anyhow::Result<()> {
    let _turn = turn().await;
    let mut shell = Shell::start().await?;
    run_page(PAGE, &mut shell).await?;
    let (client, zones) = connect(&shell.address(DEFAULT)?.to_string()).await?;
    levels(&zones).await?;
    receipts(&zones).await?;
    sessions(&client).await?;
    conditional_writes(&zones).await?;
    types(&client).await?;
    batches(&zones).await?;
    scans(&zones).await?;
    expiry(&client).await?;
    transactions(&client).await?;
    locks(&client).await?;
    elections(&client).await?;
    watches(&client).await?;
    updates(zones.clone()).await?;
    aggregates(&zones).await?;
    consumers(&zones).await?;
    near_cache(zones).await?;
    errors(&client).await?;

    for command in WITH_TLS {
        shell.run(command).await?;
    }
    let address = shell.address("127.0.0.1:7401")?.to_string();
    for client in log_in(&address, &shell.home().join("certs"), "correct horse".into())? {
        client.keyspace("default").put("greeting", "hello").await?;
    }
    shell.passed();
    Ok(())
}

async fn connect(address: &str) -> Result<(Client, Keyspace)> {
    let client = Client::builder().seeds([address]).region("eu").build();
    let zones = client.keyspace("default");

    let written = zones.put("zone/berlin", "UTC+1").await?;
    let berlin = zones.get("zone/berlin").await?.value.expect("the key exists");
    assert_eq!(berlin.bytes, "UTC+1");
    assert_eq!(berlin.version, written.value);
    Ok((client, zones))
}

async fn updates(zones: Keyspace) -> Result<()> {
    zones.update("log", |old| Some([old.unwrap_or_default(), b"a line\n"].concat().into())).await?;

    /// Accepts only offsets from UTC.
    struct Zones(Keyspace);

    impl Zones {
        async fn put(&self, city: &str, zone: &str) -> Result<()> {
            if !zone.starts_with("UTC") {
                return Err(Error::new(Reason::ArgumentInvalid, "a zone begins with UTC"));
            }
            self.0.put(format!("zone/{city}"), zone.to_owned()).await.map(drop)
        }
    }

    assert!(Zones(zones).put("lima", "Peru").await.is_err());
    Ok(())
}

async fn aggregates(shop: &Keyspace) -> Result<()> {
    shop.put("bill/1", r#"{"paid": false, "total": 120}"#).await?;
    let unpaid = Scan::prefix("bill/").filter("/paid=false");
    let due = shop.aggregate(unpaid, Reduce::count().sum("/total")).await?.value;
    assert_eq!((due.count, due.sum), (1, Number::Integer(120)));
    Ok(())
}

async fn consumers(shop: &Keyspace) -> Result<()> {
    let remind = async |batch: Batch| {
        for event in batch.events {
            if let Event::Put { entry, .. } = event {
                shop.put([&b"reminder/"[..], &entry.key].concat(), "due").await?;
            }
        }
        Ok(())
    };
    let consumer = shop.consumer("reminders", "bill/").initial().until_idle();
    consumer.run(remind, std::future::pending()).await?;
    assert!(shop.get("reminder/bill/1").await?.value.is_some());
    Ok(())
}

async fn near_cache(settings: Keyspace) -> Result<()> {
    let flags = settings.with_level(Level::Causal).cached("flags/").await?;
    flags.put("flags/dark", "on").await?;
    assert!(flags.get("flags/dark").await?.value.is_some());
    Ok(())
}

async fn levels(zones: &Keyspace) -> Result<()> {
    // The nearest replica acknowledges this write.
    let causal = zones.clone().with_level(Level::Causal);
    causal.put("zone/oslo", "UTC+1").await?;

    // The nearest replica serves this read, if its state is at most 500 ms old.
    let nearby = zones.clone().with_level(Level::Sequential);
    let nearby = nearby.with_max_staleness(Duration::from_millis(500));
    assert!(nearby.get("zone/oslo").await?.value.is_some());
    Ok(())
}

async fn receipts(zones: &Keyspace) -> Result<()> {
    let answer = zones.clone().with_receipt(ReceiptDetail::Full).get("zone/berlin").await?;
    let receipt = answer.receipt.expect("a receipt was requested");
    assert_eq!(receipt.level_given, Some(Level::Strict));
    assert_eq!(receipt.proof, Some(Proof::ReadIndex));
    Ok(())
}

async fn sessions(client: &Client) -> Result<()> {
    // The user's first request writes, and returns the token in a cookie.
    let session = Session::new();
    let posts = client.with_session(session.clone()).keyspace("default");
    posts.with_level(Level::Causal).put("post/1", "hello").await?;
    let cookie = session.token().expect("the session has a write");

    // The next request may reach another process in another region. It sees the write.
    let posts = client.with_session(Session::from_token(&cookie)?).keyspace("default");
    assert!(posts.with_level(Level::Causal).get("post/1").await?.value.is_some());
    Ok(())
}

async fn conditional_writes(zones: &Keyspace) -> Result<()> {
    let expected = match zones.get("zone/berlin").await?.value {
        Some(value) => Expected::Version(value.version),
        None => Expected::Absent,
    };
    let answer = zones.compare_and_set("zone/berlin", expected, Some("UTC+2".into())).await?;
    assert!(answer.value.is_applied());
    Ok(())
}

async fn types(client: &Client) -> Result<()> {
    let stock = client.keyspace("stock");
    stock.add("bicycle", 3).await?;
    let taken = stock.add_within("bicycle", -4, Some(0), None).await?;
    assert!(!taken.value.is_applied());
    assert_eq!(stock.counter("bicycle").await?.value, 3);

    let carts = client.keyspace("carts");
    carts.set_add("anna", "milk").await?;
    assert_eq!(carts.members("anna").await?.value, ["milk"]);
    Ok(())
}

async fn batches(zones: &Keyspace) -> Result<()> {
    let operations = vec![Operation::put("zone/lima", "UTC-5"), Operation::delete("zone/oslo")];
    for result in zones.batch(operations).await {
        result?;
    }
    Ok(())
}

async fn scans(zones: &Keyspace) -> Result<()> {
    let mut keys = Vec::new();
    let mut next = Some(Scan::prefix("zone/").limit(100));
    while let Some(scan) = next {
        let page = zones.scan(scan).await?.value;
        keys.extend(page.rows.into_iter().map(|row| row.key));
        next = page.next;
    }
    assert_eq!(keys, ["zone/berlin", "zone/lima"]);
    Ok(())
}

async fn expiry(client: &Client) -> Result<()> {
    let sessions = client.keyspace("default").with_ttl(Duration::from_secs(1800));
    sessions.put("session/7", "ada").await?;
    let session = sessions.get_entry("session/7").await?.value.expect("the key exists");
    assert!(session.expiry.is_some_and(|expiry| expiry.remaining > Duration::from_secs(60)));
    Ok(())
}

async fn transactions(client: &Client) -> Result<()> {
    let (shows, stock) = (&client.keyspace("shows"), &client.keyspace("stock"));
    let booking = Transaction::new().if_absent("7/seat-1").put("7/seat-1", "anna");
    let sale = Transaction::new().write(Operation::add_within("sold", 1, None, Some(100)));
    let commit = Commit::new().on(shows, booking).on(stock, sale);
    assert!(client.commit(commit).await?.value.is_applied());

    let move_booking = |tx: Tx| async move {
        let seats = (tx.get(shows, "7/seat-1").await?, tx.get(shows, "8/seat-1").await?);
        let (Some(guest), None) = seats else { return Ok(false) };
        tx.delete(shows, "7/seat-1");
        tx.put(shows, "8/seat-1", guest);
        Ok(true)
    };
    assert!(client.transaction(move_booking).await?);
    assert!(shows.get("8/seat-1").await?.value.is_some_and(|seat| seat.bytes == "anna"));
    Ok(())
}

async fn locks(client: &Client) -> Result<()> {
    let jobs = client.keyspace("default");
    let run_job = async |fence: u64| jobs.put("job-7/fence", fence.to_string()).await.map(drop);
    let locks = client.locks();
    let guard = locks.lock("job-7", Duration::from_secs(10)).await?;
    assert!(locks.try_lock("job-7", Duration::from_secs(10)).await?.is_none());
    tokio::select! {
        error = guard.lost() => return Err(error),
        result = run_job(guard.fence()) => result?,
    }
    guard.release().await?;
    Ok(())
}

async fn elections(client: &Client) -> Result<()> {
    let locks = client.locks();
    let guard = locks.campaign("scheduler", "10.0.0.7:8080", Duration::from_secs(10)).await?;

    let mut observer = locks.observe("scheduler").await?;
    let leader = observer.next().await?.expect("the lock is held");
    assert!(leader.value == "10.0.0.7:8080" && leader.fence == guard.fence());

    guard.release().await?;
    assert_eq!(observer.next().await?, None);
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    let config = client.keyspace("default");
    config.put("config/mode", "fast").await?;

    let mut cache = BTreeMap::new();
    let mut watch = config.watch("config/").initial().await?;
    loop {
        let changes = watch.next().await?;
        for event in changes.events {
            match event {
                Event::Put { entry, .. } => _ = cache.insert(entry.key, entry.value),
                Event::Delete { key, .. } => _ = cache.remove(&key),
                Event::Reset { start, end } => {
                    cache.retain(|key, _| {
                        *key < start || end.as_ref().is_some_and(|end| key >= end)
                    });
                }
                _ => {}
            }
        }
        if changes.caught_up {
            break;
        }
    }
    assert_eq!(cache.len(), 1);

    let saved = watch.position().to_string();
    config.delete("config/mode").await?;

    let mut watch = config.watch("config/").from(saved.parse()?).await?;
    let events = watch.barrier().await?;
    assert!(matches!(&events[..], [Event::Delete { key, .. }] if key == "config/mode"));
    Ok(())
}

async fn errors(client: &Client) -> Result<()> {
    let missing = client.keyspace("nowhere").get("key").await;
    assert!(missing.is_err_and(|error| error.reason == Reason::KeyspaceUnknown));

    let seats = client.keyspace("default");
    if let Err(error) = seats.put_if_absent("seat-12", "anna").await {
        if !error.may_have_applied() {
            return Err(error);
        }
        // Repeating this write is safe: only one of the two can find the seat free.
        seats.put_if_absent("seat-12", "anna").await?;
    }
    let holder = seats.get("seat-12").await?.value;
    assert!(holder.is_some_and(|holder| holder.bytes == "anna"));
    Ok(())
}

fn log_in(
    address: &str,
    certs: &Path,
    password: String,
) -> std::result::Result<[Client; 2], FileError> {
    let own = (certs.join("client.ada.crt"), certs.join("client.ada.key"));
    let tls = Tls::client(certs.join("ca.crt"), Some(own))?;
    let with_certificate = Client::builder().seeds([address]).tls(tls).build();

    let tls = Tls::client(certs.join("ca.crt"), None)?;
    let login = Credentials::Password { user: "ada".into(), password };
    let with_password = Client::builder().seeds([address]).tls(tls).credentials(login).build();
    Ok([with_certificate, with_password])
}
