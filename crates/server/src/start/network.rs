//! The network of a node: its certificates, and the addresses that it advertises.

use std::net::ToSocketAddrs;
use std::sync::Arc;

use latitude_directory as directory;
use latitude_rpc::net::{Net, Tcp};
use latitude_tls::Tls;

use crate::settings::Settings;
use latitude_cli::address::Address;

/// Loads the certificates, if the node has any.
pub(super) fn tls(settings: &Settings) -> anyhow::Result<Option<Tls>> {
    let Some(certs) = &settings.certs else { return Ok(None) };
    let tls = Tls::open(latitude_tls::Options {
        files: latitude_tls::Files::for_node(certs)?,
        node_name: settings.node_cert_name.clone(),
        allow_plaintext: settings.allow_plaintext,
    })?;
    tls.check_node()?;
    Ok(Some(tls))
}

pub(super) fn net(tls: Option<&Tls>) -> Arc<dyn Net> {
    tls.map_or(Arc::new(Tcp) as Arc<dyn Net>, |tls| Arc::new(tls.clone()))
}

/// The addresses to advertise. `None`: the address that the node has bound, which it knows only after it listens.
///
/// # Errors
/// The node joins others, and its certificate is not valid for one of the addresses, so no peer could connect there.
pub(super) fn advertised(
    settings: &Settings,
    tls: Option<&Tls>,
) -> anyhow::Result<Option<directory::Address>> {
    let default = match &settings.advertise {
        Some(address) => address.to_string(),
        None => listen_address(&settings.listen, tls),
    };
    let from_region = settings.advertise_from.iter();
    let from_region: Vec<_> =
        from_region.map(|(region, address)| (region.to_string(), address.to_string())).collect();
    for address in from_region.iter().map(|(_, address)| address).chain([&default]) {
        match tls.map(|tls| tls.check_address(address)) {
            // Without peers, or with peers in plaintext, the node can still serve.
            Some(Err(error)) if settings.join.is_empty() || settings.allow_plaintext => {
                tracing::warn!("{error}");
            }
            Some(Err(error)) => return Err(error.into()),
            _ => {}
        }
    }
    let is_known = settings.advertise.is_some() || settings.listen.can_be_dialled();
    Ok((is_known || !from_region.is_empty()).then_some(directory::Address { default, from_region }))
}

/// The address of `--listen` as written. A host name is replaced by its IP address if the certificate is
/// valid only for the IP address.
fn listen_address(listen: &Address, tls: Option<&Tls>) -> String {
    let ip = tls.filter(|tls| tls.check_address(listen.as_str()).is_err()).and_then(|tls| {
        let resolved = listen.as_str().to_socket_addrs().ok()?.next()?.to_string();
        tls.check_address(&resolved).is_ok().then_some(resolved)
    });
    ip.unwrap_or_else(|| listen.to_string())
}
