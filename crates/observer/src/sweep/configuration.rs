//! One configuration of a sweep or of the advisor, which can be simulated with any seed.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::ProbeResults;
use crate::experiment::{ExperimentError, ExperimentResults, RunOptions};
use crate::measures::SeedSamples;
use crate::spec::{ExperimentSpec, InvalidSetting};

/// All inputs of a simulation except its seed.
#[derive(Debug, Clone)]
pub struct TrialConfiguration {
    /// The configuration's name in messages, such as `N=3 R=1`.
    pub label: String,
    /// The settings. Only the first treatment runs.
    pub spec: ExperimentSpec,
    /// If set, the time from a write to the read that probes for it. The workload `probe` uses this delay for
    /// its own reads, and any other workload gets [additional reads](RunOptions::probe_delay).
    pub probe_delay: Option<Duration>,
}

/// A configuration could not be simulated.
#[derive(Debug, thiserror::Error)]
pub enum SimulationError {
    /// The settings contradict each other.
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    /// The simulation did not complete.
    #[error(transparent)]
    Experiment(#[from] ExperimentError),
}

impl SimulationError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Setting(error) => error.hint(),
            Self::Experiment(error) => error.hint(),
        }
    }
}

impl TrialConfiguration {
    /// Simulates the configuration once, without [checking invariants](RunOptions::checks_invariants).
    ///
    /// # Errors
    /// [`SimulationError`] if the simulation could not be started or completed.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate(&self, seed: u64) -> Result<ExperimentResults, SimulationError> {
        let mut experiment = self.spec.experiment(seed)?;
        let mut options = RunOptions {
            checks_invariants: false,
            traces: self.probe_delay.is_some(),
            ..RunOptions::default()
        };
        match (&mut experiment.workload.probe, self.probe_delay) {
            (Some(delays), Some(delay)) => *delays = delay..=delay,
            (_, delay) => options.probe_delay = delay,
        }
        Ok(experiment.simulate(options)?)
    }

    /// Simulates the configuration once, and reduces the results to counts and samples.
    ///
    /// # Errors
    /// See [`simulate`](Self::simulate).
    ///
    /// # Panics
    /// See [`simulate`](Self::simulate).
    pub fn sample(&self, seed: u64) -> Result<SeedSamples, SimulationError> {
        let mut results = self.simulate(seed)?;
        let freshness = self
            .probe_delay
            .map(|delay| ProbeResults::extract(&mut results.history, &self.spec.workload, delay));
        let mut samples = results.samples();
        samples.freshness = freshness;
        Ok(samples)
    }

    /// Returns a cache key: with the same build and seed, configurations with equal keys have equal results.
    #[must_use]
    pub fn cache_key(&self) -> Value {
        json!([self.spec.effective_settings(), self.probe_delay])
    }
}

impl ExperimentSpec {
    /// Returns the settings that affect the results of a given seed, in the structure of an experiment file. A
    /// trace is identified by its file name and its hash, because its directory may differ between machines.
    #[must_use]
    pub fn effective_settings(&self) -> Value {
        let mut settings = json!(self);
        if let Value::Object(settings) = &mut settings {
            settings.retain(|key, _| !["name", "description", "seed"].contains(&key.as_str()));
        }
        if let Some(model) = &self.replication.model {
            settings["replication"]["like"] = json!(model.name);
        }
        if let Some(replay) = &self.workload.replay {
            let name = self.workload.trace.as_deref().and_then(Path::file_name).unwrap_or_default();
            settings["workload"]["trace"] = json!(name.to_string_lossy());
            settings["workload"]["trace_sha256"] = json!(replay.file().sha256());
        }
        settings
    }
}
