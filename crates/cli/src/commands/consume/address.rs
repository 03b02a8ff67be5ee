//! The rules for the addresses that a webhook may have. They do no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Where clouds serve credentials outside the link-local networks: AWS, Google and Alibaba.
const METADATA: [IpAddr; 3] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
];

/// The addresses that a URL may lead to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Allowed {
    Loopback,
    /// All but link-local and metadata addresses.
    Remote,
}

impl Allowed {
    pub(super) fn of(scheme: &str, allow_http: bool) -> Result<Self, String> {
        match scheme {
            "https" => Ok(Self::Remote),
            "http" => Ok(if allow_http { Self::Remote } else { Self::Loopback }),
            _ => Err("the URL must begin with https:// or http://".into()),
        }
    }

    pub(super) fn check(self, address: IpAddr) -> Result<(), String> {
        let target = match address.to_canonical() {
            // NAT64 leads to the IPv4 address in the last four bytes.
            IpAddr::V6(v6) if v6.segments()[..2] == [0x64, 0xff9b] => {
                Ipv4Addr::from_bits(v6.to_bits() as u32).into()
            }
            other => other,
        };
        let is_link_local = match target {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        if is_link_local || METADATA.contains(&target) {
            return Err(format!(
                "{address} is a link-local or metadata address, where clouds keep credentials"
            ));
        }
        if self == Self::Loopback && !address.to_canonical().is_loopback() {
            return Err(format!(
                "{address} is not a loopback address: use https, or pass --allow-http"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_needs_loopback_and_no_scheme_reaches_a_metadata_address() {
        let verdicts = |address: &str| {
            [("http", false), ("http", true), ("https", false)].map(|(scheme, allow_http)| {
                Allowed::of(scheme, allow_http).unwrap().check(address.parse().unwrap()).is_ok()
            })
        };
        for loopback in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(verdicts(loopback), [true; 3], "{loopback}");
        }
        for remote in ["10.0.0.1", "192.0.2.1", "2001:db8::1", "0.0.0.0", "64:ff9b::127.0.0.1"] {
            assert_eq!(verdicts(remote), [false, true, true], "{remote}");
        }
        let mapped = ["::ffff:169.254.0.1", "64:ff9b::169.254.0.1"];
        for refused in
            ["169.254.0.1", "fe80::1", "fd00:ec2::254", "100.100.100.200"].into_iter().chain(mapped)
        {
            assert_eq!(verdicts(refused), [false; 3], "{refused}");
        }
        assert!(Allowed::of("file", true).is_err());
    }
}
