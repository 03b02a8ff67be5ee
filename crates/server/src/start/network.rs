//! The network of a node: its certificates, and the addresses that it advertises.

use std::net::ToSocketAddrs;

use latitude_directory as directory;
use latitude_tls::Tls;

use super::StartOptions;
use latitude_cli::address::Address;

/// Loads the certificates, if the node has any.
pub(super) fn tls(options: &StartOptions) -> anyhow::Result<Option<Tls>> {
    let Some(certs) = &options.certs else { return Ok(None) };
    let tls = Tls::open(latitude_tls::Options {
        files: latitude_tls::Files::of_node(certs)?,
        node_name: options.node_cert_name.clone(),
        allow_plaintext: options.allow_plaintext,
    })?;
    tls.check_node()?;
    Ok(Some(tls))
}

/// The addresses to advertise. `None`: the address that the node has bound, which it knows only after it listens.
///
/// # Errors
/// The node joins others, and its certificate is not valid for one of the addresses, so no peer could connect there.
pub(super) fn advertised(
    options: &StartOptions,
    tls: Option<&Tls>,
) -> anyhow::Result<Option<directory::Address>> {
    let default = match &options.advertise {
        Some(address) => address.to_string(),
        None => listen_address(&options.listen, tls),
    };
    let from_region = options.advertise_from.iter();
    let from_region: Vec<_> =
        from_region.map(|(region, address)| (region.to_string(), address.to_string())).collect();
    for address in from_region.iter().map(|(_, address)| address).chain([&default]) {
        match tls.map(|tls| tls.check_address(address)) {
            // Without peers, or with peers in plaintext, the node can still serve.
            Some(Err(error)) if options.join.is_empty() || options.allow_plaintext => {
                tracing::warn!("{error}");
            }
            Some(Err(error)) => return Err(error.into()),
            _ => {}
        }
    }
    let is_known = options.advertise.is_some() || options.listen.can_be_dialled();
    Ok((is_known || !from_region.is_empty()).then_some(directory::Address { default, from_region }))
}

/// The address of `--listen` as it is written. A host name gives way to its IP address if the certificate is valid
/// only for that.
fn listen_address(listen: &Address, tls: Option<&Tls>) -> String {
    let ip = tls.filter(|tls| tls.check_address(listen.as_str()).is_err()).and_then(|tls| {
        let resolved = listen.as_str().to_socket_addrs().ok()?.next()?.to_string();
        tls.check_address(&resolved).is_ok().then_some(resolved)
    });
    ip.unwrap_or_else(|| listen.to_string())
}
