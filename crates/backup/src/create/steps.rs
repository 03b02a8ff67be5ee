//! Writes the steps of a chain in order. One step is compressed and uploaded while the next one is collected.

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::Result;
use crate::catalog::read_manifest;
use crate::format::{Digest, Manifest, Records, seal};
use crate::place::{LATEST, Place, data_name, manifest_name};

pub(crate) struct Steps {
    place: Place,
    chain: u64,
    cluster: (Bytes, u32),
    /// The number of the last step, and the checksum of the last one that is complete.
    number: u64,
    previous: Vec<u8>,
    /// Returns the checksum of the manifest and the size of the data files.
    upload: Option<JoinHandle<Result<(Digest, u64)>>>,
    /// The size of the data files since the last [`Self::finish`].
    bytes: u64,
}

impl Steps {
    /// Continues after a manifest with this checksum.
    pub(crate) fn after(place: Place, last: &Manifest, previous: Vec<u8>) -> Self {
        let cluster = (last.cluster_id.clone(), last.cluster_incarnation);
        Self {
            place,
            chain: last.chain,
            cluster,
            number: last.number,
            previous,
            upload: None,
            bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Waits for the previous step, and starts to write this one. `records` has one item for each keyspace.
    pub(crate) async fn write(&mut self, manifest: Manifest, records: Vec<Records>) -> Result<()> {
        self.wait().await?;
        self.number = self.number.saturating_add(1);
        let manifest = Manifest {
            number: self.number,
            chain: self.chain,
            previous: self.previous.clone(),
            cluster_id: self.cluster.0.clone(),
            cluster_incarnation: self.cluster.1,
            ..manifest
        };
        self.upload = Some(tokio::spawn(upload(self.place.clone(), manifest, records)));
        Ok(())
    }

    /// Waits until all steps are durable. Returns the size of their data files.
    pub(crate) async fn finish(&mut self) -> Result<u64> {
        self.wait().await?;
        Ok(std::mem::take(&mut self.bytes))
    }

    async fn wait(&mut self) -> Result<()> {
        if let Some(upload) = self.upload.take() {
            let (digest, bytes) = upload.await.expect("an upload does not panic")?;
            (self.previous, self.bytes) = (digest.into(), self.bytes + bytes);
        }
        Ok(())
    }
}

/// An upload that outlived its backup would compete with the next one for its number.
impl Drop for Steps {
    fn drop(&mut self) {
        self.upload.iter().for_each(JoinHandle::abort);
    }
}

async fn upload(
    place: Place,
    mut manifest: Manifest,
    records: Vec<Records>,
) -> Result<(Digest, u64)> {
    let (number, mut bytes) = (manifest.number, 0);
    // Without this, a long run would go on reporting success after its place was emptied or unmounted.
    if number != manifest.chain {
        read_manifest(&place, number - 1).await?;
    }
    for (keyspace, records) in manifest.keyspaces.iter_mut().zip(records) {
        if let Some((file, content)) =
            records.finish(&place.keys, |digest| data_name(number, keyspace.id, digest))?
        {
            place.write(&file.name, content).await?;
            bytes += file.len;
            keyspace.file = Some(file);
        }
    }
    let has_moments = manifest.moments.is_some();
    let (content, digest) = manifest.seal(&place.keys)?;
    place.write_new(&manifest_name(number), content).await?;
    if has_moments {
        place.write(LATEST, seal(&number).0).await?;
    }
    Ok((digest, bytes))
}
