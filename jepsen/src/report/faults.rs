//! Converts nemesis events to faults, which have a duration, and notes, which do not.

use std::time::Duration;

use latitude_checker::history::{Body, Event};
use serde_json::Value;

/// A fault, from its start to the next end of the same name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The `f` field of its events, such as `kill` or `partition`.
    pub name: String,
    /// The affected nodes.
    pub nodes: Vec<String>,
    /// Relative to the first event.
    pub start: Duration,
    /// Relative to the first event. `None`: it lasted until the end of the history.
    pub end: Option<Duration>,
}

impl Fault {
    /// The name and the nodes.
    pub fn label(&self) -> String {
        format!("{} {}", self.name, self.nodes.join(", ")).trim_end().to_owned()
    }
}

/// A nemesis event that neither starts nor ends a fault.
#[derive(Clone, PartialEq, Debug)]
pub struct Note {
    /// Relative to the first event.
    pub at: Duration,
    /// The event's `f` field and its value.
    pub text: String,
}

/// Returns faults and notes in the order of the events. `zero`: the time of the first event.
pub(super) fn faults(events: &[Event], zero: u64) -> (Vec<Fault>, Vec<Note>) {
    let (mut faults, mut notes) = (Vec::<Fault>::new(), Vec::new());
    for event in events {
        let Body::Nemesis { value } = &event.body else { continue };
        let at = Duration::from_nanos(event.time_nanos.saturating_sub(zero));
        match value.get("at").and_then(Value::as_str) {
            Some("start") => {
                let nodes = value.get("nodes").and_then(Value::as_array);
                let nodes = nodes.into_iter().flatten().filter_map(Value::as_str);
                let nodes = nodes.map(str::to_owned).collect();
                faults.push(Fault { name: event.f.clone(), nodes, start: at, end: None });
            }
            Some("end") => {
                let is_open = |fault: &&mut Fault| fault.end.is_none() && fault.name == event.f;
                for fault in faults.iter_mut().filter(is_open) {
                    fault.end = Some(at.max(fault.start));
                }
            }
            _ => {
                let value = if value.is_null() { String::new() } else { value.to_string() };
                let text = format!("{} {value}", event.f).trim_end().to_owned();
                notes.push(Note { at, text });
            }
        }
    }
    (faults, notes)
}
