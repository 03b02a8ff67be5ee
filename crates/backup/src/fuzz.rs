//! Fuzzes the parsers of backup files. The checksums are added after the mutation, because they would reject every input.

use latitude_kit::fuzz::fuzz;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::format::{KeyspaceStep, Manifest, Moments, Record, decode_records, seal, unseal};

#[test]
fn records() {
    let put = Record { key: "k".into(), parts: vec!["v".into()], changed: 7, ..Record::default() };
    let clear = Record { change: 2, end: Some("z".into()), expires_at: Some(9), ..put.clone() };
    let encode = |records: &[Record]| -> Vec<u8> {
        records.iter().flat_map(Message::encode_length_delimited_to_vec).collect()
    };
    fuzz([encode(&[put, clear])], |bytes| {
        let Ok(records) = decode_records(bytes.to_vec().into()) else { return false };
        assert_eq!(decode_records(encode(&records).into()), Ok(records));
        true
    });
}

#[test]
fn manifests() {
    let keyspaces = vec![KeyspaceStep { id: 16, position: vec![1], ..KeyspaceStep::default() }];
    let moments = Some(Moments { from: 1, to: 2 });
    let (file, digest) = seal(&Manifest { number: 3, keyspaces, moments, ..Manifest::default() });
    fuzz([&file[..file.len() - digest.len()]], |bytes| {
        let file = [bytes, &Sha256::digest(bytes)].concat();
        let Ok((manifest, _)) = unseal::<Manifest>(&file) else { return false };
        assert_eq!(unseal(&seal(&manifest).0).map(|(again, _)| again), Ok(manifest));
        true
    });
}
