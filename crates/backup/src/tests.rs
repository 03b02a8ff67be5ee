//! Tests of places whose steps are written without a cluster.

use std::fs;
use std::time::Duration;

use latitude_client::{Timestamp, wire};
use tempfile::TempDir;

use crate::create::steps::Steps;
use crate::format::{KeyspaceStep, Manifest, Records, Undecided, seal};
use crate::gaps::omitted_transaction;
use crate::place::{DATA, LATEST, MANIFESTS, manifest_name};
use crate::{Catalog, Error, Moments, Place, Record, Result, prune, verify};

/// The moments of each step of a chain, in milliseconds.
type Intervals<'a> = &'a [Option<(u64, u64)>];

fn time(ms: u64) -> Timestamp {
    Timestamp::from_ms(ms)
}

/// Writes the chains. Each step has one record of the keyspace `k`, whose key is `key`.
async fn place_with(key: &'static str, chains: &[Intervals<'_>]) -> (TempDir, Place) {
    edited_place(key, chains, |_, _| {}).await
}

/// Like [`place_with`]. `edit` gets the number and the manifest of each step.
async fn edited_place(
    key: &'static str,
    chains: &[Intervals<'_>],
    edit: impl Fn(u64, &mut Manifest),
) -> (TempDir, Place) {
    let dir = tempfile::tempdir().unwrap();
    let place = Place::open(dir.path().to_str().unwrap(), false, false, Place::TIMEOUT).unwrap();
    let mut number = 0;
    for chain in chains {
        let last = Manifest { number, chain: number + 1, ..Manifest::default() };
        let mut steps = Steps::after(place.clone(), &last, Vec::new());
        for interval in *chain {
            number += 1;
            let mut records = Records::default();
            records.push(&Record { key: key.into(), changed: number, ..Record::default() });
            let settings = wire::CreateKeyspaceRequest { name: "k".into(), ..Default::default() };
            let keyspaces = vec![KeyspaceStep { id: 16, settings, ..KeyspaceStep::default() }];
            let moments = interval.map(|(from, to)| Moments { from: time(from).0, to: time(to).0 });
            let mut manifest = Manifest { keyspaces, moments, ..Manifest::default() };
            edit(number, &mut manifest);
            steps.write(manifest, vec![records]).await.unwrap();
        }
        steps.finish().await.unwrap();
    }
    (dir, place)
}

/// Reads the newest moment as a restore does. Returns the numbers of the steps that it has read.
async fn read_newest(place: &Place) -> Result<Vec<u64>> {
    let (catalog, mut steps) = (Catalog::read(place).await?, Vec::new());
    for file in &catalog.keyspaces(catalog.newest()?.manifest, |_| true).await?[0].files {
        steps.extend(place.records(file).await?.iter().map(|record| record.changed));
    }
    Ok(steps)
}

async fn damaged_files(place: &Place) -> Vec<String> {
    let damaged = verify(&Catalog::read(place).await.unwrap(), |_, _| {}).await.unwrap();
    damaged.into_iter().map(|damage| damage.file).collect()
}

#[test]
fn an_omitted_transaction_keeps_its_encoding() {
    let manifest =
        <Manifest as prost::Message>::decode(&b"\x72\x06\x0a\x01t\x12\x01\x10"[..]).unwrap();
    assert_eq!(manifest.undecided, [Undecided { id: "t".into(), keyspaces: vec![16] }]);
}

const CHAIN: Intervals<'_> = &[None, Some((10, 20)), Some((20, 30)), None, Some((40, 50))];

#[tokio::test]
async fn every_missing_truncated_or_altered_file_is_named() {
    let (dir, place) = place_with("a", &[CHAIN]).await;
    assert_eq!(read_newest(&place).await.unwrap(), [1, 2, 3, 4, 5]);
    let (manifests, data) = (place.list(MANIFESTS).await.unwrap(), place.list(DATA).await.unwrap());
    assert_eq!((manifests.len(), data.len()), (6, 5));
    for name in manifests.keys().chain(data.keys()) {
        let path = dir.path().join(name);
        let whole = fs::read(&path).unwrap();
        let altered = (0..whole.len()).step_by(7).map(|at| {
            let mut altered = whole.clone();
            altered[at] ^= 1;
            Some(altered)
        });
        let truncated =
            [0, whole.len() / 2, whole.len() - 1].map(|len| Some(whole[..len].to_vec()));
        // The pointer only guards the last manifest, and a backup that is killed may not have written it.
        let missing = (name != LATEST).then_some(None);
        for content in altered.chain(truncated).chain(missing) {
            content
                .map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes))
                .unwrap();
            assert_eq!(damaged_files(&place).await, [name.as_str()]);
            let result = read_newest(&place).await;
            assert!(
                matches!(&result, Err(Error::Damaged(of)) if of.file == *name),
                "{name}: {result:?}"
            );
        }
        fs::write(&path, whole).unwrap();
    }
    assert_eq!(damaged_files(&place).await, [""; 0]);
}

#[tokio::test]
async fn a_manifest_of_another_backup_or_number_is_noticed() {
    let ((dir, place), (other, _)) =
        (place_with("a", &[CHAIN]).await, place_with("b", &[CHAIN]).await);
    let name = manifest_name(5);
    for source in [other.path().join(&name), dir.path().join(manifest_name(3))] {
        fs::copy(source, dir.path().join(&name)).unwrap();
        assert_eq!(damaged_files(&place).await, [name.as_str()]);
    }
}

#[tokio::test]
async fn moments_before_a_damaged_manifest_can_be_restored() {
    let (dir, place) = place_with("a", &[CHAIN]).await;
    fs::remove_file(dir.path().join(manifest_name(4))).unwrap();
    let catalog = Catalog::read(&place).await.unwrap();
    assert_eq!(catalog.chains()[0].moments, [Moments { from: time(10).0, to: time(30).0 }]);
    let moment = catalog.at(time(30).unix_ms()).unwrap();
    assert_eq!(catalog.keyspaces(moment.manifest, |_| true).await.unwrap()[0].files.len(), 3);
}

#[tokio::test]
async fn a_time_selects_the_last_moment_of_its_millisecond_and_none_in_a_gap() {
    let (_dir, place) = place_with("a", &[CHAIN]).await;
    let catalog = Catalog::read(&place).await.unwrap();
    let at = |ms| catalog.at(time(ms).unix_ms()).map(|moment| (moment.manifest, moment.time.0));
    assert_eq!(at(10), Some((2, time(11).0 - 1)));
    assert_eq!(at(20), Some((3, time(21).0 - 1)));
    assert_eq!(at(50), Some((5, time(50).0)));
    assert_eq!([at(9), at(31), at(39), at(51)], [None; 4]);
}

/// The reasons that a restore of the keyspace `k` names at a millisecond.
async fn gaps_at(place: &Place, ms: u64) -> Vec<String> {
    let catalog = Catalog::read(place).await.unwrap();
    let moment = catalog.at(time(ms).unix_ms()).unwrap();
    catalog.gaps(&moment, &catalog.keyspaces(moment.manifest, |_| true).await.unwrap())
}

#[tokio::test]
async fn the_gaps_of_a_save_last_until_the_last_moment_of_the_next_save() {
    let first = [Some((10, 20)), Some((20, 30)), None, Some((30, 40)), Some((40, 50))];
    let (_dir, place) = edited_place("a", &[&first, &[Some((60, 70))]], |number, manifest| {
        manifest.gaps = match number {
            1 => vec!["n1".into(), "n2".into()],
            2 => vec!["n2".into()],
            5 => vec!["n3".into()],
            _ => Vec::new(),
        };
    })
    .await;
    let expected =
        [(20, "n1 n2"), (30, "n2"), (39, "n2"), (40, ""), (41, "n3"), (69, "n3"), (70, "")];
    for (ms, gaps) in expected {
        assert_eq!(gaps_at(&place, ms).await.join(" "), gaps, "at {ms}");
    }
}

#[tokio::test]
async fn an_omitted_transaction_is_named_for_its_keyspaces_until_the_next_save() {
    let chain = [Some((10, 20)), Some((20, 30)), Some((30, 40))];
    let (_dir, place) = edited_place("a", &[&chain], |number, manifest| {
        if number == 1 {
            let writing_to = |id: u32| Undecided { id: format!("t{id}"), keyspaces: vec![id] };
            manifest.undecided = vec![writing_to(16), writing_to(17)];
        }
    })
    .await;
    for ms in [10, 20, 29] {
        assert_eq!(gaps_at(&place, ms).await, [omitted_transaction("t16")], "at {ms}");
    }
    assert_eq!(gaps_at(&place, 30).await, [""; 0]);
}

#[tokio::test]
async fn prune_deletes_whole_old_chains_and_never_the_newest_moment() {
    let (dir, place) =
        place_with("a", &[CHAIN, &[Some((60, 70))], &[Some((90, 100))], &[None]]).await;
    fs::write(dir.path().join("data/notes.txt"), "not ours").unwrap();
    for (keep_ms, deleted, left) in [(50, 0, 4), (30, 1, 3), (1, 1, 2), (1, 0, 2)] {
        let catalog = Catalog::read(&place).await.unwrap();
        assert_eq!(prune(&catalog, Duration::from_millis(keep_ms)).await.unwrap().chains, deleted);
        assert_eq!(Catalog::read(&place).await.unwrap().chains().len(), left);
        assert_eq!(
            (read_newest(&place).await.unwrap(), damaged_files(&place).await),
            (vec![7], vec![])
        );
    }
    assert_eq!(place.list(DATA).await.unwrap().len(), 3);
}

#[tokio::test]
async fn prune_keeps_old_chains_if_the_newest_lacks_a_file() {
    let (dir, place) = place_with("a", &[CHAIN, &[Some((60, 70))]]).await;
    let (newest, _) = place.list(DATA).await.unwrap().pop_last().unwrap();
    fs::remove_file(dir.path().join(newest)).unwrap();
    let result = prune(&Catalog::read(&place).await.unwrap(), Duration::ZERO).await;
    assert!(matches!(result, Err(Error::Damaged(_))), "{result:?}");
    assert_eq!(place.list(DATA).await.unwrap().len(), 5);
}

#[tokio::test]
async fn prune_keeps_old_chains_if_any_file_of_the_newest_is_altered() {
    let (dir, place) = place_with("a", &[&[Some((1, 2))], CHAIN]).await;
    let (manifests, data) = (place.list(MANIFESTS).await.unwrap(), place.list(DATA).await.unwrap());
    let flip = |name: &str| {
        let mut content = fs::read(dir.path().join(name)).unwrap();
        let middle = content.len() / 2;
        content[middle] ^= 1;
        fs::write(dir.path().join(name), content).unwrap();
    };
    for name in data.keys().skip(1).chain(manifests.keys().skip(1)) {
        flip(name);
        let result = prune(&Catalog::read(&place).await.unwrap(), Duration::ZERO).await;
        assert!(
            matches!(&result, Err(Error::Damaged(damage)) if damage.file == *name),
            "{name}: {result:?}"
        );
        assert_eq!(place.list(DATA).await.unwrap(), data);
        assert!(Catalog::read(&place).await.unwrap().at(time(2).unix_ms()).is_some());
        flip(name);
    }
    // Damage in an old chain does not keep it.
    flip(data.keys().next().unwrap());
    let pruned = prune(&Catalog::read(&place).await.unwrap(), Duration::ZERO).await;
    assert_eq!(pruned.unwrap().chains, 1);
}

#[tokio::test]
async fn a_second_writer_cannot_replace_a_manifest() {
    let (_dir, place) = place_with("a", &[&[Some((1, 2))]]).await;
    let mut steps =
        Steps::after(place.clone(), &Manifest { chain: 1, ..Manifest::default() }, Vec::new());
    steps.write(Manifest::default(), Vec::new()).await.unwrap();
    assert!(matches!(steps.finish().await, Err(Error::Refused(_))));
    assert_eq!(read_newest(&place).await.unwrap(), [1]);
}

#[tokio::test]
async fn a_step_fails_if_its_place_was_emptied() {
    let (dir, place) = place_with("a", &[&[Some((1, 2))]]).await;
    fs::remove_dir_all(dir.path().join(MANIFESTS)).unwrap();
    let mut steps =
        Steps::after(place, &Manifest { number: 1, chain: 1, ..Manifest::default() }, Vec::new());
    steps.write(Manifest::default(), Vec::new()).await.unwrap();
    assert!(matches!(steps.finish().await, Err(Error::Damaged(_))));
}

#[tokio::test]
async fn a_pointer_far_beyond_the_manifests_is_one_error() {
    let (_dir, place) = place_with("a", &[&[Some((1, 2))]]).await;
    place.write(LATEST, seal(&u64::MAX).0).await.unwrap();
    assert_eq!(damaged_files(&place).await, [manifest_name(2)]);
}

#[test]
fn the_size_limit_of_a_keyspace_keeps_its_stored_form() {
    let sample: &[u8] = &[0x12, 4, 0xa8, 0x01, 0x80, 0x08];
    let step: KeyspaceStep = prost::Message::decode(sample).unwrap();
    assert_eq!(step.settings.max_size_bytes, 1024);
}
