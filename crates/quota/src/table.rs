//! Resolves which quota applies to a client.
//!
//! Follows the precedence rules of Kafka's `ClientQuotaManager` (KIP-55) and its quota names (KIP-546).

use std::collections::HashMap;

/// The resource that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKind {
    /// Produce request bytes per second.
    Produce,
    /// Record bytes sent to consumers per second.
    Fetch,
    /// Request processing time, as a percentage of one thread.
    Request,
    /// Partitions created or deleted per second.
    ControllerMutation,
}

impl QuotaKind {
    /// All quota kinds.
    pub const ALL: [Self; 4] =
        [Self::Produce, Self::Fetch, Self::Request, Self::ControllerMutation];

    /// The config key for this quota.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::ControllerMutation => "controller_mutation_rate",
        }
    }

    /// The name that Kafka uses for this quota in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Produce => "Produce",
            Self::Fetch => "Fetch",
            Self::Request => "Request",
            Self::ControllerMutation => "ControllerMutation",
        }
    }
}

/// The quota that applies to a client. It is shared by all clients that match its `user` and `client_id`; an empty
/// string matches any value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota<'a> {
    /// The user it applies to.
    pub user: &'a str,
    /// The client id it applies to.
    pub client_id: &'a str,
    /// The limit per second, in the unit of the quota kind.
    pub limit: f64,
}

/// All client quotas in a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotaTable {
    kinds: HashMap<QuotaKind, KindQuotas>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct KindQuotas {
    users: HashMap<String, UserQuotas>,
    default_user: UserQuotas,
    /// Client id quotas that apply to any user.
    any_user: UserQuotas,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct UserQuotas {
    by_id: HashMap<String, f64>,
    default_id: Option<f64>,
    /// The limit shared by all of the user's client ids.
    user_wide: Option<f64>,
}

impl QuotaTable {
    /// Sets a limit for a user, a client id, or both. For each of the two, `Some(Some(name))` is a named entity,
    /// `Some(None)` is the default entity, and `None` means that the quota is not scoped by it.
    pub fn set(
        &mut self,
        kind: QuotaKind,
        user: Option<Option<&str>>,
        client_id: Option<Option<&str>>,
        limit: f64,
    ) {
        let quotas = self.kinds.entry(kind).or_default();
        let clients = match user {
            Some(Some(user)) => quotas.users.entry(user.to_owned()).or_default(),
            Some(None) => &mut quotas.default_user,
            None => &mut quotas.any_user,
        };
        match client_id {
            Some(Some(id)) => {
                clients.by_id.insert(id.to_owned(), limit);
            }
            Some(None) => clients.default_id = Some(limit),
            None => clients.user_wide = Some(limit),
        }
    }

    /// Whether no client has a quota.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// The quota that applies to a client. User quotas take precedence over client id quotas, and more specific quotas
    /// over less specific ones.
    pub fn find<'a>(
        &self,
        kind: QuotaKind,
        user: &'a str,
        client_id: &'a str,
    ) -> Option<Quota<'a>> {
        let quotas = self.kinds.get(&kind)?;
        let candidates = [quotas.users.get(user), Some(&quotas.default_user)];
        for clients in candidates.into_iter().flatten() {
            if let Some(limit) = clients.limit_for(client_id) {
                return Some(Quota { user, client_id, limit });
            }
            if let Some(limit) = clients.user_wide {
                return Some(Quota { user, client_id: "", limit });
            }
        }
        let limit = quotas.any_user.limit_for(client_id)?;
        Some(Quota { user: "", client_id, limit })
    }

    /// The current limit of a [`Quota`] that [`QuotaTable::find`] returned earlier; `None` if it has been removed.
    pub fn limit(&self, kind: QuotaKind, user: &str, client_id: &str) -> Option<f64> {
        let quotas = self.kinds.get(&kind)?;
        if user.is_empty() {
            return quotas.any_user.limit_for(client_id);
        }
        let candidates = [quotas.users.get(user), Some(&quotas.default_user)];
        let limit = |clients: &UserQuotas| match client_id {
            "" => clients.user_wide,
            id => clients.limit_for(id),
        };
        candidates.into_iter().flatten().find_map(limit)
    }
}

impl UserQuotas {
    /// The limit for a client id. An empty client id matches no client id quota.
    fn limit_for(&self, client_id: &str) -> Option<f64> {
        let lookup = || self.by_id.get(client_id).copied().or(self.default_id);
        if client_id.is_empty() { None } else { lookup() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_entity(name: &str) -> Option<Option<&str>> {
        match name {
            "" => None,
            "*" => Some(None),
            name => Some(Some(name)),
        }
    }

    /// Builds a table from entities written as `user/client`: `*` is the default entity, and an empty name omits that
    /// part. The entities get the limits 1, 2, 3 and so on.
    fn table(entities: &[&str]) -> QuotaTable {
        let mut table = QuotaTable::default();
        for (limit, entity) in (1..).zip(entities) {
            let (user, client) = entity.split_once('/').unwrap();
            table.set(QuotaKind::Fetch, parse_entity(user), parse_entity(client), f64::from(limit));
        }
        table
    }

    #[test]
    fn most_specific_quota_applies() {
        let all = ["u/c", "u/*", "u/", "*/c", "*/*", "*/", "/c", "/*"];
        let check =
            |entities: &[&'static str], user, client_id, expected: Option<(&str, &str, f64)>| {
                let table = table(entities);
                let found = table.find(QuotaKind::Fetch, user, client_id);
                let found = found.map(|quota| (quota.user, quota.client_id, quota.limit));
                assert_eq!(found, expected, "{entities:?} {user} {client_id}");
                let Some((user, client_id, limit)) = found else { return };
                assert_eq!(table.limit(QuotaKind::Fetch, user, client_id), Some(limit));
                assert_eq!(table.limit(QuotaKind::Produce, user, client_id), None);
            };
        for index in 0..all.len() {
            let scope = match index {
                2 | 5 => ("u", ""),
                6 | 7 => ("", "c"),
                _ => ("u", "c"),
            };
            check(&all[index..], "u", "c", Some((scope.0, scope.1, 1.0)));
        }
        check(&all, "u", "other", Some(("u", "other", 2.0)));
        check(&all, "other", "c", Some(("other", "c", 4.0)));
        check(&all, "other", "other", Some(("other", "other", 5.0)));
        check(&all, "u", "", Some(("u", "", 3.0)));
        check(&["/*"], "u", "", None);
        check(&["u/"], "other", "c", None);
        check(&[], "u", "c", None);
    }

    #[test]
    fn quota_kinds_are_independent() {
        let table = table(&["*/"]);
        assert!(!table.is_empty() && QuotaTable::default().is_empty());
        assert_eq!(table.find(QuotaKind::Produce, "u", "c"), None);
    }
}
