//! Reads and creates the cookies that identify browsers.
//!
//! A page cannot read such a cookie, and nobody can forge one without the cluster's key. It
//! identifies the browser, not a session, and all tabs share it. A session that began with a
//! request that had the cookie is found only by requests with the same cookie. A browser without a
//! cookie gets one, and is bound by it from its next session on. So a client that does not keep
//! cookies, such as a program, is never bound.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header};
use ring::hmac;
use uuid::Uuid;

use crate::id::BrowserId;

/// Signs and verifies browser cookies with the cluster's keys.
pub(crate) struct Cookies {
    /// The keys whose cookies are accepted, at least one. The first one signs new cookies.
    cookie_keys: Vec<CookieKey>,
    /// True if pages of other sites may be clients.
    is_for_other_sites: bool,
    /// The domain whose hosts all get the cookie. Without one, only the host that has given it does.
    domain: Option<CookieDomain>,
}

/// The value of a cookie's `Domain`, in lower case.
#[derive(Clone, Debug)]
pub(crate) struct CookieDomain(String);

impl CookieDomain {
    /// Returns `None` unless the text is a host name. Browsers ignore a dot before it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let name = text.strip_prefix('.').unwrap_or(text);
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        name.split('.').all(is_label).then(|| Self(name.to_ascii_lowercase()))
    }

    /// Returns whether a browser sends the cookie to a host, which is in lower case.
    pub(in crate::server) fn covers(&self, host: &str) -> bool {
        host.strip_suffix(&self.0).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }
}

impl fmt::Display for CookieDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A key that signs cookies.
struct CookieKey {
    key: hmac::Key,
    /// The name of the cookie, which depends on the key. So two clusters on one host, such as two
    /// separate nodes on one machine, have cookies of their own.
    name: String,
}

impl CookieKey {
    fn new(key: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let tag = hmac::sign(&key, b"name");
        let tag: String = tag.as_ref()[..4].iter().map(|byte| format!("{byte:02x}")).collect();
        Self { key, name: format!("exosphere-{tag}") }
    }

    fn sign(&self, browser: BrowserId) -> String {
        let id = browser.to_bits().to_be_bytes();
        let tag = hmac::sign(&self.key, &signed_bytes(id));
        URL_SAFE_NO_PAD.encode([&id[..], tag.as_ref()].concat())
    }

    fn open(&self, value: &str) -> Option<BrowserId> {
        let bytes = URL_SAFE_NO_PAD.decode(value).ok()?;
        let (id, tag) = bytes.split_first_chunk::<ID_BYTES>()?;
        hmac::verify(&self.key, &signed_bytes(*id), tag).ok()?;
        Some(BrowserId::from_bits(u128::from_be_bytes(*id)))
    }
}

impl Cookies {
    /// Creates the cookies of a cluster with these keys. The first key signs, and all nodes accept
    /// its cookies. Returns `None` if there are no keys.
    pub(crate) fn new(keys: &[[u8; 32]], is_for_other_sites: bool) -> Option<Self> {
        let cookie_keys = keys.iter().map(|key| CookieKey::new(key)).collect();
        (!keys.is_empty()).then_some(Self { cookie_keys, is_for_other_sites, domain: None })
    }

    pub(crate) fn with_domain(self, domain: Option<CookieDomain>) -> Self {
        Self { domain, ..self }
    }

    pub(in crate::server) fn domain(&self) -> Option<&CookieDomain> {
        self.domain.as_ref()
    }

    /// Returns the browser that sent these headers, if they have a valid cookie of this cluster.
    pub(crate) fn read(&self, headers: &HeaderMap) -> Option<BrowserId> {
        let cookies = headers.get_all(header::COOKIE).into_iter();
        let pairs =
            cookies.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(';'));
        let mut browsers = pairs.filter_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            self.cookie_keys.iter().find(|cookie_key| cookie_key.name == name)?.open(value)
        });
        // Browsers send older cookies first. An older cookie for this host alone may differ from the domain's cookie.
        if self.domain.is_some() { browsers.next_back() } else { browsers.next() }
    }

    /// Returns the value of `Set-Cookie` for a browser that has no cookie.
    pub(crate) fn fresh(&self, is_secure: bool) -> HeaderValue {
        self.of(BrowserId::from_bits(Uuid::new_v4().as_u128()), is_secure)
    }

    /// Returns the value of `Set-Cookie` for this browser.
    pub(super) fn of(&self, browser: BrowserId, is_secure: bool) -> HeaderValue {
        // A browser accepts a cookie from another site only over TLS.
        let reach = match (is_secure, self.is_for_other_sites) {
            (true, true) => "; SameSite=None; Secure",
            (true, false) => "; SameSite=Lax; Secure",
            (false, _) => "; SameSite=Lax",
        };
        let cookie_key = &self.cookie_keys[0];
        let domain =
            self.domain.as_ref().map(|domain| format!("; Domain={domain}")).unwrap_or_default();
        let cookie = format!(
            "{}={}{domain}; Path=/; HttpOnly{reach}",
            cookie_key.name,
            cookie_key.sign(browser)
        );
        HeaderValue::try_from(cookie).expect("a cookie is ASCII")
    }
}

/// Returns the bytes that are signed for a browser's id. Nothing else that this key signs begins
/// with a zero.
fn signed_bytes(id: [u8; ID_BYTES]) -> [u8; ID_BYTES + 1] {
    let mut signed_bytes = [0; ID_BYTES + 1];
    signed_bytes[1..].copy_from_slice(&id);
    signed_bytes
}

const ID_BYTES: usize = 16;

impl fmt::Debug for Cookies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cookies").field("name", &self.cookie_keys[0].name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    fn read(cookies: &Cookies, value: &str) -> Option<BrowserId> {
        cookies.read(&HeaderMap::from_iter([(header::COOKIE, value.parse().unwrap())]))
    }

    fn cookies(keys: &[[u8; 32]], is_for_other_sites: bool) -> Cookies {
        Cookies::new(keys, is_for_other_sites).unwrap()
    }

    /// Returns the cookie as a browser sends it back.
    fn shown(cookies: &Cookies) -> String {
        let set = cookies.fresh(false);
        set.to_str().unwrap().split(';').next().unwrap().to_owned()
    }

    #[test]
    fn a_browser_is_known_by_its_cookie_on_every_node_of_the_cluster() {
        let (one, same) = (cookies(&[[1; 32]], false), cookies(&[[1; 32]], true));
        let (first, second) = (shown(&one), shown(&one));
        let browser = read(&one, &first).unwrap();
        assert_eq!(read(&same, &first), Some(browser));
        assert_eq!(read(&one, &format!("a=b; {first};c")), Some(browser));
        let invalid = format!("{}=AAAA", first.split('=').next().unwrap());
        assert_eq!(read(&one, &format!("{invalid}; {first}")), Some(browser));
        assert_ne!(read(&one, &second), Some(browser));
        assert!(Cookies::new(&[], false).is_none());
    }

    #[test]
    fn cookies_of_the_old_and_the_new_key_are_accepted_during_a_change() {
        let (old, new) = (cookies(&[[1; 32], [2; 32]], false), cookies(&[[2; 32], [1; 32]], false));
        let [of_old, of_new] = [shown(&old), shown(&new)];
        for cookie in [of_old, of_new] {
            assert!(read(&old, &cookie).is_some());
            assert_eq!(read(&old, &cookie), read(&new, &cookie));
        }
    }

    /// Goal: only a cookie that a node of the cluster created is accepted.
    ///
    /// Method: change every character of a valid cookie, and cut it at every place.
    #[test]
    fn a_cookie_cannot_be_forged() {
        let one = cookies(&[[1; 32]], false);
        let whole = shown(&one);
        let start = whole.find('=').unwrap() + 1;
        for at in start..whole.len() {
            let other = if &whole[at..=at] == "A" { "E" } else { "A" };
            let changed = format!("{}{other}{}", &whole[..at], &whole[at + 1..]);
            assert_eq!(read(&one, &changed), None, "{changed}");
            assert_eq!(read(&one, &whole[..at]), None, "{at}");
        }
        assert_eq!(read(&one, &format!("{whole}A")), None);
        let foreign = cookies(&[[2; 32]], false);
        let value = shown(&foreign).split_once('=').unwrap().1.to_owned();
        assert_eq!(read(&one, &format!("{}={value}", one.cookie_keys[0].name)), None);
        assert_eq!(read(&one, &shown(&foreign)), None, "the name differs");
    }

    #[test]
    fn a_cookie_is_sent_to_other_sites_only_over_tls() {
        let set = |other_sites, is_secure| {
            let set = cookies(&[[1; 32]], other_sites).fresh(is_secure);
            let (_, attributes) = set.to_str().unwrap().split_once("; ").unwrap();
            attributes.to_owned()
        };
        assert_eq!(set(false, false), "Path=/; HttpOnly; SameSite=Lax");
        assert_eq!(set(true, false), "Path=/; HttpOnly; SameSite=Lax");
        assert_eq!(set(false, true), "Path=/; HttpOnly; SameSite=Lax; Secure");
        assert_eq!(set(true, true), "Path=/; HttpOnly; SameSite=None; Secure");
    }

    #[test]
    fn the_released_cookie_is_written_and_read() {
        let cookies = cookies(&[derived::bytes("key cookies").try_into().unwrap()], false);
        let browser = BrowserId::from_bits(7);
        let cookie_key = &cookies.cookie_keys[0];
        assert_eq!(
            format!("{}={}", cookie_key.name, cookie_key.sign(browser)),
            derived::text("cookie")
        );
        assert_eq!(read(&cookies, &derived::text("cookie")), Some(browser));
    }
}
