//! Code shared by `kafka-share-groups` and `kafka-streams-groups`: listing and deleting the groups of one type.

use ottla_client::{Admin, GroupListing};
use ottla_types::ErrorCode;

use super::consumer_groups::{print_group_error, runtime_exception};
use crate::early_exit::{EarlyExit, ToolResult, exception_class};
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::joptsimple::Options;
use crate::output::{capitalized, print_line};

pub(super) struct GroupType {
    /// The type's name in ListGroups.
    pub(super) name: &'static str,
    pub(super) states: &'static [&'static str],
    /// Kafka's error text for a group of another type, such as "is not a share group".
    pub(super) wrong_type_message: &'static str,
}

/// Joins the ids, each in single quotes, in the order that Kafka's tools use.
pub(super) fn quoted_list(ids: &[String]) -> String {
    let mut ids = ids.to_vec();
    sort_in_hash_map_order(&mut ids, HASH_MAP_CAPACITY, |id| id);
    Vec::from_iter(ids.iter().map(|id| format!("'{id}'"))).join(", ")
}

/// Formats a table row, padding each cell to its width. Cells beyond `widths` are not padded.
pub(super) fn format_row(widths: &[usize], cells: &[&str]) -> String {
    let cell = |(at, cell): (usize, &&str)| {
        format!("{cell:<width$}", width = widths.get(at).copied().unwrap_or(0))
    };
    Vec::from_iter(cells.iter().enumerate().map(cell)).join(" ")
}

/// The width of a column that holds these names; at least 15.
pub(super) fn column_width<'a>(names: impl IntoIterator<Item = &'a String>) -> usize {
    names.into_iter().map(String::len).max().unwrap_or(0).max(15)
}

/// Formats a value, or a dash if it is absent.
pub(super) fn format_or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

impl GroupType {
    async fn groups(&self, admin: &Admin) -> ToolResult<Vec<GroupListing>> {
        let mut groups = admin.list_groups().await.map_err(runtime_exception)?;
        groups.retain(|group| group.kind.eq_ignore_ascii_case(self.name));
        sort_in_hash_map_order(&mut groups, HASH_MAP_CAPACITY, |group| &group.id);
        Ok(groups)
    }

    pub(super) async fn selected_groups(
        &self,
        admin: &Admin,
        options: &Options,
    ) -> ToolResult<Vec<String>> {
        if options.has("all-groups") {
            return Ok(self.groups(admin).await?.into_iter().map(|group| group.id).collect());
        }
        Ok(options.values("group").into_iter().map(str::to_owned).collect())
    }

    /// Builds the exception for a group that could not be described. Lists all groups to find out whether group `id`
    /// does not exist or has another type.
    pub(super) async fn not_found_error(&self, admin: &Admin, id: &str) -> EarlyExit {
        let text = match admin.list_groups().await.is_ok_and(|all| all.iter().any(|it| it.id == id))
        {
            true => format!("Group {id} is not a {} group.", self.name),
            false => format!("Group {id} not found."),
        };
        EarlyExit::from_error_code(ErrorCode::GroupIdNotFound, text).wrap_in_execution_exception()
    }

    pub(super) async fn list(&self, admin: &Admin, options: &Options) -> ToolResult<()> {
        let text = options.value("state")?.unwrap_or_default();
        let state_filter: Vec<&str> =
            if text.is_empty() { Vec::new() } else { text.split(',').map(str::trim).collect() };
        let contains_state =
            |all: &[&str], state: &str| all.iter().any(|it| it.eq_ignore_ascii_case(state));
        if !state_filter.iter().all(|state| contains_state(self.states, state)) {
            let valid = self.states.join(", ");
            return Err(EarlyExit::illegal_argument(format!(
                "Invalid state list '{text}'. Valid states are: {valid}"
            )));
        }

        let mut groups = self.groups(admin).await?;
        if !options.has("state") {
            groups.iter().for_each(|group| print_line(&group.id));
            return Ok(());
        }

        groups
            .retain(|group| state_filter.is_empty() || contains_state(&state_filter, &group.state));
        let widths = [column_width(groups.iter().map(|group| &group.id))];
        print_line(&format_row(&widths, &["GROUP", "STATE"]));
        groups
            .iter()
            .for_each(|group| print_line(&format_row(&widths, &[&group.id, &group.state])));
        Ok(())
    }

    /// Deletes the groups in `ids` that are empty and of this type, and returns their IDs. If only some are deleted,
    /// `suffix` ends the line that lists them (the streams tool passes a period).
    pub(super) async fn delete(
        &self,
        admin: &Admin,
        mut ids: Vec<String>,
        suffix: &str,
    ) -> ToolResult<Vec<String>> {
        let groups = self.groups(admin).await?;
        let name = self.name;
        ids.sort();
        ids.dedup();
        sort_in_hash_map_order(&mut ids, HASH_MAP_CAPACITY, |id| id);

        let mut deleted = Vec::new();
        let mut failed = Vec::new();
        for id in ids {
            match self.delete_group(admin, &groups, &id).await {
                Ok(()) => deleted.push(id),
                Err(reason) => {
                    failed.push(format!("* Group '{id}' could not be deleted due to: {reason}"))
                }
            }
        }

        if failed.is_empty() {
            print_line(&format!(
                "Deletion of requested {name} groups ({}) was successful.",
                quoted_list(&deleted)
            ));
            return Ok(deleted);
        }

        print_group_error(&format!(
            "Deletion of some {name} groups failed:\n{}",
            failed.join("\n")
        ));
        if !deleted.is_empty() {
            print_line(&format!(
                "\nThese {name} groups were deleted successfully: {}{suffix}",
                quoted_list(&deleted)
            ));
        }
        Ok(deleted)
    }

    /// Deletes the group `id` if it is among `groups` and empty. An error is the reason to print.
    async fn delete_group(
        &self,
        admin: &Admin,
        groups: &[GroupListing],
        id: &str,
    ) -> Result<(), String> {
        let Some(group) = groups.iter().find(|group| group.id == id) else {
            return Err(format!(
                "java.lang.IllegalArgumentException: Group '{id}' {}.",
                self.wrong_type_message
            ));
        };
        if group.state != "Empty" {
            return Err(format!(
                "{}: {} group '{id}' is not EMPTY.",
                exception_class(ErrorCode::NonEmptyGroup),
                capitalized(self.name)
            ));
        }

        let deleted = admin.delete_group(id).await;
        deleted.map_err(|failure| EarlyExit::execution_exception(failure).into_message())
    }
}
