//! Lists a bucket that may also have keys which `object_store` cannot represent, such as `a//b`.
//!
//! Ottla writes no such key, so it belongs to another program and is left out.

use std::io;
use std::path::Path;

use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Error as PathError;
use ottla_tier::StoreError;

use crate::errors::{parse_key, to_failure};

const PAGE_KEYS_MAX: usize = 1000;

/// Calls `found` with each valid key below `prefix`.
///
/// A key that `object_store` cannot represent fails its whole page. The pages then shrink until that key is alone on
/// one, the listing continues after it, and the pages grow again.
pub(crate) async fn list_pages(
    store: &dyn PaginatedListStore,
    prefix: &str,
    found: &mut impl FnMut(String),
) -> Result<(), StoreError> {
    let prefix = (!prefix.is_empty()).then_some(prefix);
    let mut options = PaginatedListOptions::default();
    let mut page_keys = PAGE_KEYS_MAX;

    loop {
        options.max_keys = Some(page_keys);

        match store.list_paginated(prefix, options.clone()).await {
            Ok(page) => {
                for object in page.result.objects {
                    found(object.location.into());
                }

                options.page_token = page.page_token.filter(|token| !token.is_empty());
                if options.page_token.is_none() {
                    return Ok(());
                }
                page_keys = PAGE_KEYS_MAX.min(page_keys * 2);
            }
            Err(error) => match invalid_key(&error) {
                Some(_) if page_keys > 1 => page_keys = page_keys.div_ceil(8),
                // Skip the key. If it is not after the offset, the store ignores offsets, and a retry would never end.
                Some(key) if Some(key) > options.offset.as_deref() => {
                    options.offset = Some(key.to_owned());
                    options.page_token = None;
                }
                _ => return Err(to_failure(&error)),
            },
        }
    }
}

fn invalid_key(error: &object_store::Error) -> Option<&str> {
    match error {
        object_store::Error::InvalidPath {
            source: PathError::EmptySegment { path } | PathError::BadSegment { path, .. },
        } => Some(path),
        _ => None,
    }
}

/// Lists the files in and below the directory of `prefix`. Blocks.
pub(crate) fn list_files(root: &Path, prefix: &str) -> Result<Vec<String>, StoreError> {
    let mut keys = Vec::new();
    let mut pending = vec![prefix.trim_end_matches(|it| it != '/').to_owned()];

    while let Some(directory) = pending.pop() {
        let path = root.join(&directory);
        let failed =
            |error| StoreError::Failed(format!("failed to list {}: {error}", path.display()));

        // A deletion removes the directories that it empties.
        let Some(entries) = if_exists(std::fs::read_dir(&path)).map_err(failed)? else { continue };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let key = format!("{directory}{name}");

            // Only root may read `lost+found`.
            if !key.starts_with(prefix) || name == "lost+found" || parse_key(&key).is_err() {
                continue;
            }

            match if_exists(std::fs::metadata(entry.path())).map_err(failed)? {
                Some(found) if found.is_dir() => pending.push(key + "/"),
                Some(found) if found.is_file() && !is_unfinished_upload(&name) => keys.push(key),
                _ => {}
            }
        }
    }

    Ok(keys)
}

/// `object_store` writes to `KEY#1` first.
fn is_unfinished_upload(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use object_store::list::PaginatedListResult;
    use object_store::{ListResult, ObjectMeta};
    use ottla_testkit::TempDir;

    use super::*;

    /// Sorted keys, which are listed as by the library's S3 client.
    struct Keys(Vec<String>);

    #[async_trait::async_trait]
    impl PaginatedListStore for Keys {
        async fn list_paginated(
            &self,
            _: Option<&str>,
            options: PaginatedListOptions,
        ) -> object_store::Result<PaginatedListResult> {
            let after = options.page_token.or(options.offset).unwrap_or_default();
            let page = Vec::from_iter(
                self.0.iter().filter(|key| **key > after).take(options.max_keys.unwrap()),
            );

            let mut objects = Vec::new();
            for key in &page {
                let location = object_store::path::Path::parse(key)?;
                objects.push(ObjectMeta {
                    location,
                    last_modified: Default::default(),
                    size: 0,
                    e_tag: None,
                    version: None,
                });
            }

            let result =
                ListResult { objects, common_prefixes: Vec::new(), extensions: Default::default() };
            Ok(PaginatedListResult {
                result,
                page_token: Some(page.last().copied().cloned().unwrap_or_default()),
            })
        }
    }

    #[tokio::test]
    async fn foreign_keys_hide_no_object() {
        let own = Vec::from_iter((1000..3500).map(|number| format!("{number}/a")));
        let mut all = own.clone();
        all.extend(["0//", "1700//a", "1700//b", "2999/../a", "9\n"].map(String::from));
        all.sort();

        let mut listed = Vec::new();
        list_pages(&Keys(all), "", &mut |key| listed.push(key)).await.unwrap();
        assert_eq!(listed, own);
    }

    #[test]
    fn foreign_files_hide_no_object() {
        let root = TempDir::new("listing").unwrap();
        for name in [&b"p/t/a"[..], b"p/t/b#1", b"p/Icon\r", b"p/\xff", b"p/lost+found/c", b"q/d"] {
            let path = root.path().join(OsStr::from_bytes(name));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }

        for prefix in ["p", "p/", "p/t"] {
            assert_eq!(list_files(root.path(), prefix).unwrap(), ["p/t/a"]);
        }
    }
}
