//! Code shared by `kafka-share-groups` and `kafka-streams-groups`: listing and deleting the groups of one type.

use ottla_client::{Admin, GroupListing};
use ottla_types::ErrorCode;

use super::consumer_groups::{error, of_runtime};
use crate::early_exit::{EarlyExit, ToolResult, class_of};
use crate::java::hash_order;
use crate::joptsimple::Options;
use crate::output::{capitalized, print_line};

/// A group type.
pub(super) struct Kind {
    /// The type's name in ListGroups.
    pub(super) name: &'static str,
    pub(super) states: &'static [&'static str],
    /// How Kafka's tool describes a group id that is not of this type.
    pub(super) other: &'static str,
}

/// Joins the ids, each in single quotes, in the order that Kafka's tools use.
pub(super) fn quoted(ids: &[String]) -> String {
    let mut ids = ids.to_vec();
    hash_order(&mut ids, 16, |id| id);
    Vec::from_iter(ids.iter().map(|id| format!("'{id}'"))).join(", ")
}

/// Formats a table row, padding each cell to its width. Cells beyond `widths` are not padded.
pub(super) fn padded(widths: &[usize], cells: &[&str]) -> String {
    let cell = |(at, cell): (usize, &&str)| {
        format!("{cell:<width$}", width = widths.get(at).copied().unwrap_or(0))
    };
    Vec::from_iter(cells.iter().enumerate().map(cell)).join(" ")
}

/// The width of a column that holds these names; at least 15.
pub(super) fn widest<'a>(names: impl IntoIterator<Item = &'a String>) -> usize {
    names.into_iter().map(String::len).max().unwrap_or(0).max(15)
}

/// Formats a value, or a dash if it is absent.
pub(super) fn shown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

impl Kind {
    async fn groups(&self, admin: &Admin) -> ToolResult<Vec<GroupListing>> {
        let mut groups = admin.list_groups().await.map_err(of_runtime)?;
        groups.retain(|group| group.kind.eq_ignore_ascii_case(self.name));
        hash_order(&mut groups, 16, |group| &group.id);
        Ok(groups)
    }

    /// The groups that the options select.
    pub(super) async fn chosen(&self, admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
        if options.has("all-groups") {
            return Ok(self.groups(admin).await?.into_iter().map(|group| group.id).collect());
        }
        Ok(options.all("group").into_iter().map(str::to_owned).collect())
    }

    /// The exception for a group that a describe call did not find.
    pub(super) async fn not_found(&self, admin: &Admin, id: &str) -> EarlyExit {
        let text = match admin.list_groups().await.is_ok_and(|all| all.iter().any(|it| it.id == id))
        {
            true => format!("Group {id} is not a {} group.", self.name),
            false => format!("Group {id} not found."),
        };
        EarlyExit::kafka(ErrorCode::GroupIdNotFound, text).in_future()
    }

    pub(super) async fn list(&self, admin: &Admin, options: &Options) -> ToolResult<()> {
        let text = options.one("state")?.unwrap_or_default();
        let wanted = Vec::from_iter(text.split(',').map(str::trim).filter(|_| !text.is_empty()));
        let is_among =
            |all: &[&str], state: &str| all.iter().any(|it| it.eq_ignore_ascii_case(state));
        if !wanted.iter().all(|state| is_among(self.states, state)) {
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
        groups.retain(|group| wanted.is_empty() || is_among(&wanted, &group.state));
        let widths = [widest(groups.iter().map(|group| &group.id))];
        print_line(&padded(&widths, &["GROUP", "STATE"]));
        groups.iter().for_each(|group| print_line(&padded(&widths, &[&group.id, &group.state])));
        Ok(())
    }

    /// Deletes those of the groups that are empty and of this type, and returns their ids. After a partial failure,
    /// `end` is appended to the printed list of deleted groups.
    pub(super) async fn delete(
        &self,
        admin: &Admin,
        mut ids: Vec<String>,
        end: &str,
    ) -> ToolResult<Vec<String>> {
        let (all, name) = (self.groups(admin).await?, self.name);
        ids.sort();
        ids.dedup();
        hash_order(&mut ids, 16, |id| id);
        let (mut deleted, mut failed) = (Vec::new(), Vec::new());
        for id in ids {
            let why = match all.iter().find(|group| group.id == id) {
                None => format!("java.lang.IllegalArgumentException: Group '{id}' {}.", self.other),
                Some(group) if group.state != "Empty" => {
                    format!(
                        "{}: {} group '{id}' is not EMPTY.",
                        class_of(ErrorCode::NonEmptyGroup),
                        capitalized(name)
                    )
                }
                Some(_) => match admin.delete_group(&id).await {
                    Ok(()) => {
                        deleted.push(id);
                        continue;
                    }
                    Err(failure) => EarlyExit::of_future(failure).text(),
                },
            };
            failed.push(format!("* Group '{id}' could not be deleted due to: {why}"));
        }
        if failed.is_empty() {
            print_line(&format!(
                "Deletion of requested {name} groups ({}) was successful.",
                quoted(&deleted)
            ));
            return Ok(deleted);
        }
        error(&format!("Deletion of some {name} groups failed:\n{}", failed.join("\n")));
        if !deleted.is_empty() {
            print_line(&format!(
                "\nThese {name} groups were deleted successfully: {}{end}",
                quoted(&deleted)
            ));
        }
        Ok(deleted)
    }
}
