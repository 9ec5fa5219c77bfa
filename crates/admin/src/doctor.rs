//! Checks whether clients can use a cluster from this machine, and whether a node can run on it.
//!
//! The doctor reports the [diagnosis](crate::diagnosis) of the cluster, and adds the checks that only this machine can
//! make. It makes no changes and takes no locks. Checks that cannot be performed are reported as skipped.

mod bootstrap;
mod certificates;
mod cluster;
mod config_check;
mod controllers;
mod directories;
mod endpoint;
mod leaders;
mod machine;
mod mirrors;
mod node;
mod permissions;
mod read_only_topics;
mod readiness;
mod report;
mod schema_registry;

use std::path::Path;

use ottla_client::{Admin, HostPort};
use ottla_transcoder::RegistryClient;

pub use self::config_check::{ConfigReport, check_config};
pub use self::endpoint::describe_port_owner;
use self::node::LocalNode;
pub use self::report::{Finding, Report, Verdict};
use crate::Failure;
use crate::settings::StartupCheck;

/// Runs the checks in two steps, because the local node's config may decide which brokers to connect to.
#[derive(Default)]
pub struct Doctor {
    node: Option<LocalNode>,
    registry: Option<RegistryClient>,
    report: Report,
}

impl Doctor {
    /// Checks the node on this machine that has this config file. The node need not be running.
    ///
    /// # Errors
    /// Fails if the file cannot be read or an override is not of the form `key=value`.
    pub async fn check_node(
        &mut self,
        file: &Path,
        overrides: &[String],
        check_startup: StartupCheck,
    ) -> Result<(), Failure> {
        self.node = node::check(file, overrides, check_startup, &mut self.report)?;

        if let Some(node) = &self.node {
            node::check_store(node, &mut self.report).await;
            Box::pin(controllers::check(node, &mut self.report)).await;
        }
        Ok(())
    }

    /// Checks this schema registry with the cluster, besides those that the brokers serve. Settings that yield no
    /// client are a failed check.
    pub fn add_registry(&mut self, registry: Result<RegistryClient, Failure>) {
        match registry {
            Ok(registry) => self.registry = Some(registry),
            Err(failure) => self.report.add_failure(schema_registry::CHECK, failure),
        }
    }

    /// The address at which clients reach the checked node. `None` if it is controller-only or its config is invalid.
    pub fn node_address(&self) -> Option<HostPort> {
        self.node.as_ref()?.client_address()
    }

    /// Checks the cluster of `admin`, whose bootstrap addresses the report names as `brokers`.
    pub async fn finish_with_cluster(mut self, admin: &Admin, brokers: String) -> Report {
        let node = self.node.as_ref();
        let report = &mut self.report;
        report.brokers = brokers;

        // The other brokers do not know why this node is not ready. If no broker responds, the check of the bootstrap
        // addresses asks the node, provided that it is among them.
        let is_bootstrap = match node {
            Some(node) => node.is_among(&admin.client().options().bootstrap).await,
            None => false,
        };
        if node.is_some() && !is_bootstrap {
            readiness::check(None, node, report).await;
        }

        if let Some(port) = Box::pin(bootstrap::check(admin, node, report)).await {
            if is_bootstrap {
                readiness::check(None, node, report).await;
            }
            if let Some(node) = node {
                node.check_running(report);
            }

            Box::pin(cluster::check(admin, port, node, self.registry.as_ref(), report)).await;

            // A finding about the node itself already covers its controllers.
            if let Some(node) = node
                && report.findings.iter().all(|it| it.check != "node")
            {
                controllers::check_voters(node, report).await;
            }
        }
        self.into_report()
    }

    /// Checks only the node's readiness, for when there is no broker to connect to.
    pub async fn finish_without_cluster(mut self) -> Report {
        if let Some(node) = &self.node {
            readiness::check(None, Some(node), &mut self.report).await;
        }
        self.into_report()
    }

    fn into_report(self) -> Report {
        let healthy = !self.report.has_failure() && !self.report.may_reject_writes;
        Report { healthy, ..self.report }
    }
}
