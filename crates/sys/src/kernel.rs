//! The version of the running Linux kernel.

use std::sync::LazyLock;

/// The major and minor version; `(0, 0)` if it is unknown, so that no feature is assumed.
pub(crate) fn version() -> (u32, u32) {
    static VERSION: LazyLock<(u32, u32)> = LazyLock::new(|| {
        parse_release(&rustix::system::uname().release().to_string_lossy()).unwrap_or_default()
    });

    *VERSION
}

fn parse_release(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_gives_the_major_and_minor_version() {
        let releases = ["4.18.0-553.el8", "5.17-rc1", "10.0", "6", "", "x"];
        assert_eq!(
            releases.map(parse_release),
            [Some((4, 18)), Some((5, 17)), Some((10, 0)), None, None, None]
        );
    }
}
