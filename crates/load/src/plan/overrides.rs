//! k6's `--vus`, `--duration` and `--iterations`, which replace the executors of a file.

use serde_json::{Map, Value, json};

use super::scenario::EXECUTORS;

/// If any of these is set, every scenario keeps its action but gets a closed executor, as in k6: `shared-iterations`
/// if it has `iterations`, and otherwise `constant-vus`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Overrides {
    /// The number of VUs of each scenario.
    pub vus: Option<u64>,
    /// The duration of each scenario, such as `30s`. With `iterations`, it is the maximum duration.
    pub duration: Option<String>,
    /// The number of iterations of each scenario, shared by its VUs.
    pub iterations: Option<u64>,
}

impl Overrides {
    /// Rewrites the scenarios of a file. Returns a warning for each that loses its rate or stages.
    pub(super) fn apply(&self, tree: &mut Value) -> Vec<String> {
        let is_set = self.vus.is_some() || self.duration.is_some() || self.iterations.is_some();
        if !is_set {
            return Vec::new();
        }

        let scenarios = tree.get_mut("scenarios").and_then(Value::as_object_mut);
        let mut warnings = Vec::new();
        for (name, scenario) in scenarios.into_iter().flatten() {
            let action = scenario.get("action").and_then(Value::as_str).unwrap_or_default();
            if action.eq_ignore_ascii_case("fault") {
                continue;
            }
            let Some(scenario) = scenario.as_object_mut() else { continue };

            if let Some(key) =
                ["rate", "stages"].into_iter().find(|key| scenario.contains_key(*key))
            {
                warnings.push(format!(
                    "scenario {name}: the command line replaces its `{key}`, so its VUs run as fast as they can"
                ));
            }
            self.replace_executor(scenario);
        }

        warnings
    }

    fn replace_executor(&self, scenario: &mut Map<String, Value>) {
        let keys = EXECUTORS.iter().flat_map(|(_, keys)| keys.split(' ')).chain(["executor"]);
        let old: Map<_, _> = keys.filter_map(|key| scenario.remove_entry(key)).collect();
        let old = |key: &str| old.get(key).cloned();
        let vus = self.vus.map(Value::from).or_else(|| old("vus")).unwrap_or_else(|| json!(1));
        let (duration, iterations) = match (self.duration.clone(), self.iterations) {
            (None, None) => (old("duration").or_else(|| old("maxDuration")), old("iterations")),
            (duration, iterations) => (duration.map(Value::from), iterations.map(Value::from)),
        };
        let executor = match (duration, iterations) {
            (Some(duration), None) => json!({"vus": vus, "duration": duration}),
            (duration, iterations) => {
                json!({"vus": vus, "iterations": iterations.as_ref().unwrap_or(&vus), "maxDuration": duration})
            }
        };
        scenario.extend(executor.as_object().cloned().unwrap_or_default());
    }
}
