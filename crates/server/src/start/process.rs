//! Gives the node access to the settings and the log level of this process.

use std::sync::{Mutex, PoisonError};

use latitude_node::Process;

use crate::settings::{StartOptions, to_toml};
use crate::telemetry::{self, LogFilter};

pub(super) struct ServerProcess {
    config: String,
    log_level: Mutex<LogFilter>,
}

impl ServerProcess {
    pub(super) fn new(options: &StartOptions) -> Self {
        Self { config: to_toml(options), log_level: Mutex::new(options.settings.log_level.clone()) }
    }
}

impl Process for ServerProcess {
    fn config(&self) -> String {
        self.config.clone()
    }

    fn log_level(&self) -> String {
        self.log_level.lock().unwrap_or_else(PoisonError::into_inner).to_string()
    }

    fn check_log_level(&self, level: &str) -> Result<(), String> {
        level.parse::<LogFilter>().map(drop).map_err(|error| error.to_string())
    }

    fn set_log_level(&self, level: &str) -> Result<(), String> {
        let filter = level.parse::<LogFilter>().map_err(|error| error.to_string())?;
        let mut current = self.log_level.lock().unwrap_or_else(PoisonError::into_inner);
        telemetry::set_filter(&filter).map_err(|error| error.to_string())?;
        *current = filter;
        Ok(())
    }
}
