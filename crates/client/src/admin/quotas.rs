//! Admin calls for client quotas.

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    alter_client_quotas_request, describe_client_quotas_request,
};

use super::Admin;
use super::topics::missing_from_response;
use crate::error::{BrokerError, ClientError, via_controller};
use crate::permission::{Requires as _, Resource};

/// The type of a quota entity component; an entity contains each type at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaType {
    /// A user, by principal.
    User,
    /// A client, by its client id.
    ClientId,
    /// An IP address.
    Ip,
}

impl QuotaType {
    /// The name used in requests.
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::ClientId => "client-id",
            Self::Ip => "ip",
        }
    }
}

/// A filter on the entity names of one type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaMatch {
    /// Matches this name.
    Exact(String),
    /// Matches the default entity, which applies to names without their own quota.
    Default,
    /// Matches any name.
    Any,
}

/// Quotas of one entity.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ClientQuotas {
    /// Entity types (`user`, `client-id`, `ip`) and names; `None` means the default entity.
    pub entity: Vec<(String, Option<String>)>,
    /// Quota keys and values.
    pub values: Vec<(String, f64)>,
}

impl Admin {
    /// Describes the quotas of the entities that match `filter`. With `strict`, an entity matches only if it has no
    /// component of another type: a filter on `user` then excludes quotas for a user and client id together.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn describe_client_quotas(
        &self,
        filter: &[(QuotaType, QuotaMatch)],
        strict: bool,
    ) -> Result<Vec<ClientQuotas>, ClientError> {
        let component = |(kind, matcher): &(QuotaType, QuotaMatch)| {
            let (match_type, match_) = match matcher {
                QuotaMatch::Exact(name) => (0, Some(Str::from(name.as_str()))),
                QuotaMatch::Default => (1, None),
                QuotaMatch::Any => (2, None),
            };
            let entity_type = Str::from_static(kind.name());
            describe_client_quotas_request::ComponentData { entity_type, match_type, match_ }
        };
        let components = filter.iter().map(component).collect();
        let request = DescribeClientQuotasRequest { components, strict };

        let (response, _) = self
            .send_to_any_broker("describing quotas", &request, |response| response.error_code)
            .await?;
        let what = || "quotas".to_owned();
        BrokerError::check(response.error_code, response.error_message.as_deref(), what)
            .requires(Operation::DescribeConfigs, Resource::Cluster)?;

        let name = |name: Str| name.as_str().to_owned();
        let found = response.entries.unwrap_or_default().into_iter().map(|entry| {
            let entity = entry.entity.into_iter();
            let values = entry.values.into_iter();
            ClientQuotas {
                entity: entity.map(|it| (name(it.entity_type), it.entity_name.map(name))).collect(),
                values: values.map(|it| (name(it.key), it.value)).collect(),
            }
        });
        Ok(found.collect())
    }

    /// Alters the quotas of one entity. `entity` lists its components as type and name (`None` for the default);
    /// `changes` lists quota keys with their new values (`None` removes the quota).
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn alter_client_quotas(
        &self,
        entity: &[(QuotaType, Option<&str>)],
        changes: &[(&str, Option<f64>)],
    ) -> Result<(), ClientError> {
        let component = |(kind, name): &(QuotaType, Option<&str>)| {
            let entity_type = Str::from_static(kind.name());
            alter_client_quotas_request::EntityData {
                entity_type,
                entity_name: name.map(Str::from),
            }
        };
        let change = |(key, value): &(&str, Option<f64>)| alter_client_quotas_request::OpData {
            key: Str::from(*key),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        };

        let entry = alter_client_quotas_request::EntryData {
            entity: entity.iter().map(component).collect(),
            ops: changes.iter().map(change).collect(),
        };
        let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };

        let code = |response: &AlterClientQuotasResponse| {
            response.entries.first().map_or(0, |entry| entry.error_code)
        };
        let (response, _) =
            self.send_to_any_broker(&via_controller("altering quotas"), &request, code).await?;

        let what = || "quotas".to_owned();
        let entry = response.entries.first().ok_or_else(|| missing_from_response(what()))?;
        Ok(BrokerError::check(entry.error_code, entry.error_message.as_deref(), what)
            .requires(Operation::AlterConfigs, Resource::Cluster)?)
    }
}
