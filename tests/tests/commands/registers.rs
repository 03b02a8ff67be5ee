//! Adds to registers, and writes that keep the expiry.

use anyhow::{Result, ensure};

use super::with_node;

/// Each line has an exit code and a command. After ` => ` it has the start of the output, or a part of the error.
const COMMANDS: &str = "\
0 add visits 2 => 2
0 put coins 40 --ttl 24h
0 add coins 2 => 42
1 add coins -43 --min 0 => 42
0 put coins 7 --keep-expiry --ttl 1m
0 cas coins --expect 7 8 --keep-expiry
0 update coins --keep-expiry -- tr 8 9 => 9
0 txn --put coins=10 --put fresh=1 --keep-expiry --ttl 2h
0 txn --put order=hat --add coins=-4 --min coins=0
1 txn --put order=cap --add coins=-7 --min coins=0 => --min coins=0 failed
2 txn --put fresh=2 --add order=1 => the value of \"order\" is not a 64-bit integer
2 txn --add coins=1 --keep-expiry --ttl 1s => ARGUMENT_INVALID
0 get coins => 6
0 get order => hat
0 get fresh => 1
0 ttl coins => 8
0 ttl fresh => 7
0 add coins 1 --ttl 2h
0 ttl coins => 7
2 add order 1 => TYPE_MISMATCH
2 add coins 9223372036854775807 => OVERFLOW
2 add coins 1 --level causal => add works only on counters
2 put coins 1 --keep-expiry --level eventual => cannot keep its key's expiry
0 admin keyspace create hits --ttl 24h --default-level causal
0 add a 1 -k hits => 1
0 touch a --ttl 2h -k hits
0 add a 1 -k hits => 2
0 ttl a -k hits => 7
0 add b 1 -k hits => 1
0 ttl b -k hits => 8";

#[tokio::test(flavor = "multi_thread")]
async fn an_add_changes_the_integer_of_a_register_and_writes_can_keep_its_expiry() -> Result<()> {
    with_node("registers", async |cli, _| {
        for line in COMMANDS.lines() {
            let (line, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let (out, err) = cli.exits(line[..1].parse()?, &line[2..]).await?;
            let is_right = out.starts_with(expected) || out.is_empty() && err.contains(expected);
            ensure!(is_right, "{line}: {out}{err}");
        }
        Ok(())
    })
    .await
}
