//! The DNS names at which the cluster serves its page and agents.

/// Returns whether a text is a DNS name in lower case, which no browser takes for an address.
pub fn is_dns_name(name: &str) -> bool {
    let is_label = |it: &str| {
        let has_letters = it.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        has_letters && (1..=63).contains(&it.len()) && it.trim_matches('-') == it
    };
    // Browsers take a name that ends in a number for an IPv4 address, in hexadecimal too.
    let last: &str = name.rsplit('.').next().unwrap_or_default();
    let (digits, radix) = last.strip_prefix("0x").map_or((last, 10), |digits| (digits, 16));
    let is_address: bool = digits.chars().all(|it| it.is_digit(radix));
    name.len() <= 253 && name.split('.').all(is_label) && !is_address
}

/// Returns whether an agent may have a name. Programs trust requests for the names of loopback.
pub fn is_host_name(name: &str) -> bool {
    let last: Option<&str> = name.rsplit_once('.').map(|(_, last)| last);
    is_dns_name(name) && last.is_some_and(|it| !matches!(it, "localhost" | "localdomain"))
}

/// Returns whether `allowed` is the name, or has the form `*.DOMAIN` with the name below it.
pub fn covers(allowed: &str, name: &str) -> bool {
    allowed.strip_prefix('*').map_or(allowed == name, |domain| name.ends_with(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_has_one_spelling_and_is_neither_an_address_nor_loopback() {
        assert!(is_host_name("app-1.example.com") && is_host_name("xn--bcher-kva.test"));
        for name in
            "|app|A.test|a.test.|a.test:443|*.a.test|-a.test|ä.test|127.1|a.0x7f|a.localhost"
                .split('|')
        {
            assert!(!is_host_name(name), "{name}");
        }
    }

    #[test]
    fn a_wildcard_covers_only_names_below_its_domain() {
        let names = ["a.test", "b.a.test", "c.b.a.test", "ba.test"];
        assert_eq!(names.map(|it| covers("*.a.test", it)), [false, true, true, false]);
        assert_eq!(names.map(|it| covers("a.test", it)), [true, false, false, false]);
    }
}
