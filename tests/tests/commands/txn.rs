//! `latitude txn` on any keys.

use anyhow::{Result, ensure};

use super::with_node;

/// Each line has an exit code and a command. After ` => ` it has a part of the output.
const COMMANDS: &str = "\
0 admin keyspace create stock --type counter
0 txn --put a=1 --put b=2 --ttl 2h
0 txn -k stock --add bike=2 --in default --delete a
0 txn --if-absent a --in stock --add bike=-1 --min bike=0 --in default --put a=bike
1 txn --put c=3 --in stock --add bell=1 --add bike=-2 --min bike=0 => --min bike=0 failed
1 txn -k stock --add bike=5 --max bike=5 --output json => --max bike=5
1 txn --in stock --if-exists bell --in default --if-exists a --put c=3 => --if-exists bell failed
2 txn --put c=3 --in stock => no condition or write follows --in stock
2 txn --min bike=0 --in stock --add bike=-2 => --min bike=0 needs an --add
2 txn -k stock --add bike=-2 --min bike=0 --min bike=-5 => repeats a key
2 txn --put c=3 --in stock --put bike=9 => TYPE_MISMATCH
2 txn --put c=3 --in missing --put bike=9 => KEYSPACE_UNKNOWN
2 txn --put c=3 --in stock --add bike=1 --level causal => LEVEL_NOT_FOR_CONDITION
0 admin keyspace create shows --group /
2 txn -k shows --put 7/a=li --put 8/a=li => NOT_ONE_GROUP: without --in, a transaction can use only the keys of one group
0 admin keyspace create flags --type flag
2 txn -k flags --delete dark => latitude txn --disable KEY
2 delete -k flags dark => latitude flag disable KEY
0 txn --in shows --if-absent 7/a --put 7/a=li --put 8/a=li
1 get c => not found
0 get a => bike
0 ttl b => 7
0 get bike -k stock => 1";

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_spans_groups_and_keyspaces() -> Result<()> {
    with_node("txn", async |cli, _| {
        for line in COMMANDS.lines() {
            let (line, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let (out, err) = cli.exits(line[..1].parse()?, &line[2..]).await?;
            ensure!(format!("{out}{err}").contains(expected), "{line}: {out}{err}");
        }
        Ok(())
    })
    .await
}
