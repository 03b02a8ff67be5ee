//! The CPU that a node uses, and the CPU that it could still get.

use std::fmt;

use super::PERIODS;

/// A node is short of CPU while less than this share of its cores is idle.
const IDLE_SHORT: f64 = 0.15;
/// A node that uses less than this share of its cores is not limited by them, even if other processes use the
/// rest.
const USED_SHORT: f64 = 0.25;
/// A node has CPU to spare while at least this share of its cores is idle. The windows of two nodes differ by
/// up to a quarter. The distance to [`IDLE_SHORT`] is larger, so nodes that share their cores are never short
/// and spare at the same time.
const IDLE_SPARE: f64 = 0.5;
/// The share of a leader's CPU that another node must have idle. It takes half of the requests, and smaller
/// batches make each of them more expensive.
const TAKEN_OVER: f64 = 2.0 / 3.0;

/// The CPU of a node, in cores, averaged over some time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Cpu {
    /// The most that the process can use: the cores that it may run on, or its quota.
    pub cores: f64,
    /// The part that the process used.
    pub used: f64,
    /// The part that no process used, and that this process could have got within its quota.
    pub idle: f64,
}

impl Cpu {
    /// Whether CPU limits the node.
    pub fn is_short(&self) -> bool {
        self.idle < IDLE_SHORT * self.cores && self.used >= USED_SHORT * self.cores
    }

    /// Whether the node could take over half of the work of `leader`.
    pub(crate) fn can_relieve(&self, leader: &Self) -> bool {
        self.idle >= IDLE_SPARE * self.cores && self.idle >= TAKEN_OVER * leader.used
    }
}

impl fmt::Display for Cpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} of {:.1} cores used, {:.1} idle", self.used, self.cores, self.idle)
    }
}

/// The measurements of the last window.
#[derive(Debug, Default)]
pub struct CpuWindow(Vec<Cpu>);

impl CpuWindow {
    /// Ends a period. A period without a measurement restarts the window.
    pub fn end_period(&mut self, measured: Option<Cpu>) {
        let Some(cpu) = measured else { return self.0.clear() };
        if self.0.len() == PERIODS {
            self.0.remove(0);
        }
        self.0.push(cpu);
    }

    /// The mean of the window. `None` until a whole window is measured.
    pub fn mean(&self) -> Option<Cpu> {
        let mean = |of: fn(&Cpu) -> f64| self.0.iter().map(of).sum::<f64>() / PERIODS as f64;
        (self.0.len() == PERIODS).then(|| Cpu {
            cores: mean(|cpu| cpu.cores),
            used: mean(|cpu| cpu.used),
            idle: mean(|cpu| cpu.idle),
        })
    }
}
