use latitude_checker::History;

use super::{strict, write, write_key};

fn history(lines: &str) -> History {
    let lines: Vec<String> = lines
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .enumerate()
        .map(|(at, line)| format!("{{\"index\":{at},\"time\":{},{line}}}\n", at * 10))
        .collect();
    History::read(lines.concat().as_bytes()).unwrap()
}

fn elle(history: &History) -> String {
    let mut output = Vec::new();
    write(history, &mut output).unwrap();
    String::from_utf8(output).unwrap()
}

fn knossos(history: &History, key: &str) -> String {
    let mut output = Vec::new();
    write_key(history, key, &mut output).unwrap();
    String::from_utf8(output).unwrap()
}

#[test]
fn elle_reads_conditional_writes_as_reads_and_writes() {
    let history = history(
        r#"
        "type":"invoke","process":0,"f":"txn","value":[["w","k",5]],"node":"eu","level":"strict"
        "type":"info","process":"nemesis","f":"isolate eu","value":{"a b":1.5,"at":"start","nodes":["n\n1"]}
        "type":"ok","process":0,"f":"txn","value":[["w","k",5]]
        "type":"invoke","process":0,"f":"txn","value":[["cas","k",[5,6]],["r","l",null]]
        "type":"ok","process":0,"f":"txn","value":[["cas","k",[5,6]],["r","l",null]]
        "type":"invoke","process":0,"f":"txn","value":[["pia","k",7]]
        "type":"fail","process":0,"f":"cas-mismatch","value":[["pia","k",7]]
        "type":"invoke","process":0,"f":"txn","value":[["append","list",7],["add","c",1]]
        "#,
    );
    assert_eq!(
        elle(&history),
        r#"{:type :invoke, :process 0, :time 0, :index 0, :f :txn, :value [[:w "k" 5]], :level "strict", :node "eu"}
{:type :info, :process :nemesis, :time 10, :index 1, :f "isolate eu", :value {"a b" 1.5, :at "start", :nodes ["n\n1"]}}
{:type :ok, :process 0, :time 20, :index 2, :f :txn, :value [[:w "k" 5]]}
{:type :invoke, :process 0, :time 30, :index 3, :f :txn, :value [[:r "k" nil] [:w "k" 6] [:r "l" nil]]}
{:type :ok, :process 0, :time 40, :index 4, :f :txn, :value [[:r "k" 5] [:w "k" 6] [:r "l" nil]]}
{:type :invoke, :process 0, :time 50, :index 5, :f :txn, :value [[:r "k" nil] [:w "k" 7]]}
{:type :fail, :process 0, :time 60, :index 6, :f :txn, :value [[:r "k" nil] [:w "k" 7]]}
{:type :invoke, :process 0, :time 70, :index 7, :f :txn, :value [[:append "list" 7] [:add "c" 1]]}
"#
    );
}

#[test]
fn the_elle_export_omits_deletes_and_empty_reads_of_deleted_keys() {
    let history = history(
        r#"
        "type":"invoke","process":0,"f":"txn","value":[["d","k",null]]
        "type":"ok","process":0,"f":"txn","value":[["d","k",null]]
        "type":"invoke","process":0,"f":"txn","value":[["r","k",null]]
        "type":"ok","process":0,"f":"txn","value":[["r","k",null]]
        "type":"invoke","process":0,"f":"txn","value":[["pia","k",1]]
        "type":"ok","process":0,"f":"txn","value":[["pia","k",1]]
        "type":"invoke","process":0,"f":"txn","value":[["r","k",null]]
        "type":"ok","process":0,"f":"txn","value":[["r","k",1]]
        "#,
    );
    let text = elle(&history);
    let values: Vec<_> = text.lines().filter_map(|line| line.split(":value ").nth(1)).collect();
    let expected =
        [r#"[[:w "k" 1]]}"#, r#"[[:w "k" 1]]}"#, r#"[[:r "k" nil]]}"#, r#"[[:r "k" 1]]}"#];
    assert_eq!(values, expected);
}

#[test]
fn knossos_gets_one_register_and_checks_that_it_was_empty() {
    let history = history(
        r#"
        "type":"invoke","process":0,"f":"txn","value":[["r","k",null]]
        "type":"invoke","process":1,"f":"txn","value":[["r","k",null]]
        "type":"ok","process":0,"f":"txn","value":[["r","k",null]]
        "type":"info","process":1,"f":"txn","value":[["r","k",null]]
        "type":"invoke","process":2,"f":"txn","value":[["pia","k",3]]
        "type":"ok","process":2,"f":"txn","value":[["pia","k",3]]
        "type":"invoke","process":2,"f":"txn","value":[["w","other",3]]
        "type":"ok","process":2,"f":"txn","value":[["w","other",3]]
        "type":"invoke","process":2,"f":"txn","value":[["r","k",null]]
        "type":"ok","process":2,"f":"txn","value":[["r","k",3]]
        "type":"invoke","process":2,"f":"txn","value":[["d","k",null]]
        "type":"invoke","process":3,"f":"txn","value":[["add","c",3]]
        "#,
    );
    let text = knossos(&history, "k");
    let ends: Vec<_> = text.lines().filter_map(|line| line.split(":f ").nth(1)).collect();
    let expected = [
        ":cas, :value [nil nil]}",
        ":cas, :value [nil nil]}",
        ":cas, :value [nil 3]}",
        ":cas, :value [nil 3]}",
        ":read, :value 3}",
        ":read, :value 3}",
        ":write, :value nil}",
    ];
    assert_eq!(ends, expected);
    let refused = write_key(&history, "c", Vec::new()).unwrap_err();
    assert_eq!(refused.to_string(), "key c: `add 3` is not a single-register operation");
}

#[test]
fn the_strict_part_has_all_writes_and_only_strict_reads() {
    let history = history(
        r#"
        "type":"invoke","process":0,"f":"txn","value":[["r","k",null]],"level":"causal"
        "type":"ok","process":0,"f":"txn","value":[["r","k",null]]
        "type":"invoke","process":0,"f":"txn","value":[["w","k",1]],"level":"eventual"
        "type":"ok","process":0,"f":"txn","value":[["w","k",1]]
        "type":"invoke","process":0,"f":"txn","value":[["w","k",2]],"level":"sequential"
        "type":"ok","process":0,"f":"txn","value":[["w","k",2]]
        "type":"invoke","process":0,"f":"txn","value":[["r","k",null]],"level":"strict"
        "type":"ok","process":0,"f":"txn","value":[["r","k",2]]
        "#,
    );
    let text = knossos(&strict(&history), "k");
    let starts: Vec<_> = text.lines().filter_map(|line| line.split(", :time").next()).collect();
    let expected = [
        "{:type :invoke, :process 1",
        "{:type :info, :process 1",
        "{:type :invoke, :process 0",
        "{:type :ok, :process 0",
        "{:type :invoke, :process 0",
        "{:type :ok, :process 0",
    ];
    assert_eq!(starts, expected);
}
