//! A CPU whose load a test sets.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use latitude_node::{Cpu, CpuMeter, StallMeter};

use crate::clock::NodeClock;
use crate::cluster::NO_PANIC;

/// The CPU that a node measures. It is unknown until it is set.
#[derive(Clone, Default)]
pub(crate) struct SimCpu(Arc<Mutex<Option<Cpu>>>);

impl SimCpu {
    pub(crate) fn set(&self, cpu: Option<Cpu>) {
        *self.0.lock().expect(NO_PANIC) = cpu;
    }
}

impl CpuMeter for SimCpu {
    fn measure(&mut self, _: Duration) -> Option<Cpu> {
        *self.0.lock().expect(NO_PANIC)
    }
}

/// The stalls of a node are its pauses.
impl StallMeter for NodeClock {
    fn total(&self) -> Duration {
        self.stopped_for()
    }
}
