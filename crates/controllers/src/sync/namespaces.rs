//! The namespaces whose Pods `convene sync` registers.

use std::collections::BTreeSet;
use std::str::FromStr;

/// The value of `--namespaces`. It has no default, because a Pod needs no Consul token to be
/// registered, and can choose another application's service name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Namespaces {
    All,
    Only(BTreeSet<String>),
}

impl Namespaces {
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(namespace),
        }
    }
}

impl FromStr for Namespaces {
    type Err = &'static str;

    /// Whitespace separates names too, as in a ConfigMap with one name on each line.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim() == "*" {
            return Ok(Self::All);
        }
        let names: BTreeSet<String> = text
            .split(',')
            .flat_map(str::split_whitespace)
            .map(str::to_owned)
            .collect();
        let mut characters = names.iter().flat_map(|name| name.chars());
        if names.is_empty() || !characters.all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-')) {
            return Err("expected names of namespaces, such as shop,billing, or only * for all");
        }
        Ok(Self::Only(names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_list_or_a_star() {
        for (text, expected) in [
            ("*\n", [true, true, true]),
            ("shop", [true, false, false]),
            ("shop, shop-2,", [true, true, false]),
            ("shop-2\r\nguest\r\n", [false, true, true]),
        ] {
            let namespaces: Namespaces = text.parse().unwrap();
            let allowed = ["shop", "shop-2", "guest"].map(|name| namespaces.contains(name));
            assert_eq!(allowed, expected, "{text:?}");
        }
        for text in ["", " ,", "shop-*", "shop,*", "Shop", "[shop]"] {
            assert!(text.parse::<Namespaces>().is_err(), "{text:?}");
        }
    }
}
