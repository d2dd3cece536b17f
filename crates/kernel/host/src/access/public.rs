//! Decides which port of an agent answers a request from outside the cluster.
//!
//! An agent and its runtime list the paths that strangers may use. Everything else of an agent,
//! such as its tools, must stay out of their reach. A path is therefore refused if the agent could
//! read it as another one.

use percent_encoding::percent_decode;

/// Ending of a listed path that stands for everything below the path.
const ALL_BELOW: &str = "/*";

/// Decodes the escapes of a path, and drops blanks and control characters as parsers of URLs do.
fn decoded(path: &[u8]) -> Vec<u8> {
    percent_decode(path).filter(|byte| *byte > b' ').collect()
}

/// Returns whether all programs read a path alike.
///
/// Some programs resolve `..`, or decode the path before they do.
fn is_plain(path: &str) -> bool {
    let lower = path.to_ascii_lowercase();
    let is_encoded = ["%2e", "%2f", "%5c", "%25", "%00"].iter().any(|code| lower.contains(code));
    let once = decoded(path.as_bytes());
    // A second decoding turns `%%32%65` into a dot.
    let is_encoded: bool = is_encoded || decoded(&once) != once;
    let once = String::from_utf8_lossy(&once);
    let has_dots: bool =
        once.split('/').any(|part| matches!(part.split(['?', '#', ';']).next(), Some("." | "..")));
    path.starts_with('/') && !path.contains(['\\', '?', '#', ';']) && !is_encoded && !has_dots
}

fn fits(listed: &str, path: &str) -> bool {
    match listed.strip_suffix(ALL_BELOW) {
        Some(above) => path.strip_prefix(above).is_some_and(|rest| rest.starts_with('/')),
        None => listed == path,
    }
}

/// Returns the number of the port that answers `path`; none if `path` is not public.
///
/// If several listed paths fit, the longest one decides, and the last one of the same length.
pub fn port<'p>(path: &str, listed: impl Iterator<Item = (&'p str, u32)>) -> Option<u32> {
    let fitting = listed.filter(|(listed, _)| is_plain(path) && fits(listed, path));
    fitting.max_by_key(|(listed, _)| listed.len()).map(|(_, port)| port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_paths_are_public() {
        let listed =
            [("/hooks/*", 0), ("/hooks/own", 1), ("/hooks/own", 2), ("/telegram-webhook", 111)];
        let port = |path| port(path, listed.into_iter());
        assert_eq!(port("/telegram-webhook"), Some(111));
        assert_eq!(port("/hooks/agent"), Some(0));
        assert_eq!(port("/hooks/own"), Some(2));
        assert_eq!(port("/hooks/a%20b%3F/%C3%BC../%aü/100%"), Some(0));
        for path in [
            "/",
            "/hooks",
            "/hooksy/agent",
            "/telegram-webhook/more",
            "/tools/invoke",
            "//hooks/agent",
            "hooks/agent",
        ] {
            assert_eq!(port(path), None, "{path}");
        }
    }

    #[test]
    fn a_path_that_an_agent_may_read_as_another_one_is_not_public() {
        for path in [
            "/hooks/../tools/invoke",
            "/hooks/%2e%2E/tools/invoke",
            "/hooks/%252e%252e/tools/invoke",
            "/hooks/..%2ftools",
            "/hooks/..\\tools\\invoke",
            "/hooks/..;/tools/invoke",
            "/hooks/.",
            "/hooks/%%32%65%%32%65/tools",
            "/hooks/%%092e./tools",
            "/hooks/.%09./tools",
            "/hooks/..%3B/tools",
            "/hooks/..%3f",
            "/hooks/..%23",
            "/hooks/..%20",
        ] {
            assert_eq!(port(path, [("/hooks/*", 0)].into_iter()), None, "{path}");
        }
    }
}
