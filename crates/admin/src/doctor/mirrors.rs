//! Reports the problems of mirrors. A cluster without mirrors gets no finding.

use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_metadata::mirror::FEATURE;
use ottla_mirror::PartitionState;

use super::{Report, Verdict};
use crate::mirror::{MirrorReport, fetch_reports};

const CHECK: &str = "mirrors";

pub(super) async fn check(admin: &Admin, report: &mut Report) {
    // Every user can see the feature. Other checks report a broker that does not respond.
    let Ok(broker) = admin.client().connect_to_any_broker().await else { return };
    if broker.api_versions().finalized_features.iter().all(|it| it.name != FEATURE) {
        return;
    }

    match fetch_reports(admin).await {
        Ok(mirrors) => mirrors.iter().for_each(|mirror| report_mirror(mirror, report)),
        Err(failure) => {
            report.add(CHECK, Verdict::Skipped, format!("unknown: {failure}"));
        }
    }
}

fn report_mirror(mirror: &MirrorReport, report: &mut Report) {
    let name = &mirror.name;
    let advice = format!("`ottla mirror status {name} --verbose` shows each partition.");

    // A partition that has stopped never recovers while the source stays as it is.
    let has_stopped = mirror.copied_partitions().any(|it| it.state == PartitionState::Stopped);
    let verdict = if has_stopped { Verdict::Failed } else { Verdict::Warning };

    for problem in &mirror.problems {
        report.add_with_advice(CHECK, verdict, format!("{name}: {problem}"), &advice);
    }
    for warning in &mirror.warnings {
        report.add(CHECK, Verdict::Warning, format!("{name}: {warning}"));
    }

    let is_paused = mirror.copied_partitions().any(|it| it.state == PartitionState::Paused);
    if is_paused {
        let advice = format!("Run `ottla mirror resume {name}`.");
        report.add_with_advice(CHECK, Verdict::Warning, format!("{name} is paused"), &advice);
    } else if mirror.state == "promoted" && mirror.problems.is_empty() {
        report.add(CHECK, Verdict::Ok, format!("{name} has been promoted"));
    } else if mirror.problems.is_empty() {
        let topics = pluralize(mirror.unpromoted_topics().len(), "read-only topic");
        report.add(CHECK, Verdict::Ok, format!("{name} copies {topics} from {}", mirror.source));
    }
}
