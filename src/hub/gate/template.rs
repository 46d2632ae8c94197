//! The patterns of guards and rate limits.

use crate::proto::Pattern;

/// A pattern for paths. It is written as a route is, and may also end with `*`, as patterns of topics do.
///
/// A pattern that matches less than its author meant leaves topics unguarded. So what could be misread is invalid.
#[derive(Debug)]
pub(crate) struct Template {
    router: matchit::Router<()>,
    /// The pattern without the names of its parameters.
    shape: Option<Pattern>,
}

impl Template {
    /// Reads a pattern. The error says what is wrong with it.
    pub(crate) fn parse(pattern: &str) -> Result<Self, String> {
        let pattern = if pattern == "*" { "/*" } else { pattern };
        if !pattern.starts_with('/') {
            return Err("it must start with a slash, as \"/chat/{room}\", or be \"*\"".to_owned());
        }
        if pattern.ends_with('/') || pattern.contains("//") {
            return Err(
                "no topic has an empty segment; for all below a path, end it with `/*`".to_owned()
            );
        }
        let prefix = pattern.strip_suffix('*');
        let fixed = prefix.unwrap_or(pattern);
        if fixed.replace("{*", "").contains('*') {
            return Err("`*` may stand only at the end; write `{name}` for one segment".to_owned());
        }
        let mut router = matchit::Router::new();
        router.insert(fixed, ()).map_err(|error| error.to_string())?;
        if let Some(prefix) = prefix {
            router.insert(format!("{prefix}{{*rest}}"), ()).map_err(|error| error.to_string())?;
        }
        Ok(Self { router, shape: pattern.parse().ok() })
    }

    /// Returns whether this is the pattern of a route, whatever its parameters are called.
    pub(in crate::hub) fn is_like(&self, route: &str) -> bool {
        self.shape.is_some() && self.shape == route.parse().ok()
    }

    pub(in crate::hub) fn matches(&self, path: &str) -> bool {
        self.router.at(path).is_ok()
    }

    /// Returns the names and values of the parameters, if the pattern matches.
    pub(in crate::hub) fn params(&self, path: &str) -> Option<Vec<(String, String)>> {
        let found = self.router.at(path).ok()?;
        Some(found.params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_as_a_route_does_and_a_final_star_matches_any_text() {
        for (pattern, matched, others) in [
            ("*", &["/a", "/a/b"][..], &[][..]),
            ("/admin", &["/admin"], &["/admin/a", "/admins"]),
            ("/admin*", &["/admin", "/admins", "/admin/a/b"], &["/a"]),
            ("/admin/*", &["/admin/a", "/admin/a/b"], &["/admin", "/admins/a"]),
            ("/a/{id}", &["/a/1"], &["/a", "/a/1/2"]),
            ("/a/{id}/*", &["/a/1/2", "/a/1/2/3"], &["/a/1"]),
            ("/a/{*rest}", &["/a/1", "/a/1/2"], &["/a"]),
        ] {
            let template = Template::parse(pattern).unwrap();
            assert!(matched.iter().all(|path| template.matches(path)), "{pattern}");
            assert!(!others.iter().any(|path| template.matches(path)), "{pattern}");
        }
        let params = Template::parse("/a/{id}").unwrap().params("/a/7");
        assert_eq!(params, Some(vec![("id".to_owned(), "7".to_owned())]));
    }

    #[test]
    fn a_pattern_that_would_match_nothing_is_invalid() {
        for pattern in ["", "admin", "/admin/", "/a//b", "/a/*/b", "/a/{id", "/{*a}/b"] {
            assert!(Template::parse(pattern).is_err(), "{pattern}");
        }
    }
}
