//! [`Store`]: the place that has the files of a backup.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use dunlin_protocol::Stamp;
use futures_util::future::ready;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use crate::error::Error;
use crate::folder;
use crate::format::seal::{Kind, Sealed, unseal};
use crate::format::{
    ChunkName, Cipher, DataKey, Extent, Index, KeyFile, KeyName, LeaseName, Manifest, MarkerName,
    Name, Records, RunName, hash,
};
use crate::pace::joined;

/// Maximum number of small files that are read at the same time.
pub(crate) const READS: usize = 16;
/// Maximum number of files that one request deletes.
const DELETES: usize = 1_000;
/// How often a list or a delete is begun.
const ATTEMPTS: u32 = 3;
/// The folders whose files are read although no other file refers to them.
const ROOTS: [&str; 3] = [RunName::FOLDER, LeaseName::FOLDER, KeyName::FOLDER];

/// A file in a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed<N> {
    pub(crate) name: N,
    pub(crate) len: u64,
    /// When it was last written, by the store's clock.
    pub(crate) written: SystemTime,
}

/// The place that has the files of a backup. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The folder, if it is one.
    pub(crate) folder: Option<Arc<PathBuf>>,
    pub(crate) fallback: Option<Arc<Fallback>>,
    pub(crate) unlocked: Option<Arc<Unlocked>>,
}

/// The data key of an encrypted target, and the file from which it was unwrapped.
#[derive(Debug)]
pub(crate) struct Unlocked {
    pub(crate) key: DataKey,
    pub(crate) file: KeyName,
}

/// The same bucket without checksums and bulk deletes, for servers that lack them.
#[derive(Debug)]
pub(crate) struct Fallback {
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) takes_puts: AtomicBool,
    pub(crate) takes_deletes: AtomicBool,
}

/// A server's refusal that repeating the same request cannot change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unsupported(pub(crate) String);

impl Store {
    /// Keeps a backup at the top of an object store. A file that it has confirmed must be durable,
    /// and must show in every later list.
    pub fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self {
            objects,
            folder: None,
            fallback: None,
            unlocked: None,
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.unlocked.is_some()
    }

    pub(crate) fn with_key(&self, key: DataKey, file: KeyName) -> Self {
        Self {
            unlocked: Some(Arc::new(Unlocked { key, file })),
            ..self.clone()
        }
    }

    pub(crate) fn cipher(&self, path: &Path) -> Cipher {
        let unlocked = self.unlocked.as_ref();
        unlocked.map_or(Cipher::Plain, |it| it.key.cipher(path.as_ref()))
    }

    /// Returns what stands for a hash in the name of a file: a keyed hash if there is a key.
    pub(crate) fn blind<const N: usize>(&self, hash: [u8; N]) -> [u8; N] {
        self.unlocked
            .as_ref()
            .map_or(hash, |it| it.key.blind(&hash))
    }

    /// Fails if the target needs a key that this store lacks, or has lost this store's key file.
    pub(crate) async fn check_key(&self) -> Result<(), Error> {
        const ADVICE: &str = "name an identity file with --identity or DUNLIN_BACKUP_IDENTITY";
        let refusal = match self.unlocked.as_ref().map(|it| it.file.path()) {
            Some(file) => (!self.exists(&file).await?).then(|| {
                format!("the identity is no longer a recipient: the backup's {file} was removed")
            }),
            None if !self.list::<KeyName>().await?.is_empty() => {
                Some(format!("the target is encrypted: {ADVICE}"))
            }
            None => self
                .list::<MarkerName>()
                .await?
                .pop()
                .map(|it| format!("{} marks the target as encrypted: {ADVICE}", it.name.path())),
        };
        refusal.map_or(Ok(()), |it| Err(Error::Key(it)))
    }

    /// Like [`check_key`](Self::check_key), and also fails if this store's key file is corrupt.
    pub(crate) async fn verify_key(&self) -> Result<(), Error> {
        let Some(Unlocked { key, file: name }) = self.unlocked.as_deref() else {
            return self.check_key().await;
        };
        let Some(file) = self.key_file(*name).await.transpose() else {
            return self.check_key().await;
        };
        match file.and_then(|it| it.recipient(*name, key).map_err(|it| it.of(name.path()))) {
            Err(Error::Damaged(damage)) => Err(Error::Key(format!(
                "the identity no longer opens the backup: {damage}. Put it back from a copy, or run `dunlin backup recipient add` with another identity"
            ))),
            checked => checked.map(drop),
        }
    }

    /// Seals a structure, and stores it as a file.
    pub(crate) async fn write(&self, name: impl Name, content: &impl Sealed) -> Result<(), Error> {
        let sealed = content.encode(&self.cipher(&name.path()));
        self.put(name, sealed).await
    }

    pub(crate) async fn put(&self, name: impl Name, bytes: Vec<u8>) -> Result<(), Error> {
        let path = name.path();
        // A renewed lease replaces its file. See `dunlin_durable::change_name`.
        let name = path.to_string();
        let hold = move |root: &std::path::Path| Ok(dunlin_durable::hold(&root.join(name)));
        let _old = self.in_folder("write the backup", hold).await?;
        let (place, bytes) = (&path, &Bytes::from(bytes));
        let put = |objects: Arc<dyn ObjectStore>| async move {
            objects.put(place, bytes.clone().into()).await
        };
        let put = self.with_fallback(|it| &it.takes_puts, put).await;
        put.map(drop).map_err(|e| failed("write", &path, &e))
    }

    /// Replaces a key file with its own content, unless it is corrupt or gone.
    pub(crate) async fn upload_again(
        &self,
        name: KeyName,
        is_intact: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let path = &name.path();
        let Some(ObjectMeta { e_tag, version, .. }) = self.meta(path).await? else {
            return Ok(());
        };
        let Some(bytes) = self
            .whole(path, Kind::Key)
            .await?
            .filter(|it| is_intact(it))
        else {
            return Ok(());
        };
        // The condition keeps this from undoing a concurrent removal.
        let mode = PutMode::Update(UpdateVersion { e_tag, version });
        let put = self
            .objects
            .put_opts(path, bytes.clone().into(), mode.into());
        match put.await {
            Ok(_) | Err(object_store::Error::Precondition { .. }) => Ok(()),
            // Some servers have no conditional writes.
            Err(_) if self.exists(path).await? => self.put(name, bytes.into()).await,
            Err(_) => Ok(()),
        }
    }

    /// Sends a request, and turns to the fallback for good if only that works.
    async fn with_fallback<T, F>(
        &self,
        switch: fn(&Fallback) -> &AtomicBool,
        request: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let Some(fallback) = &self.fallback else {
            return request(self.objects.clone()).await;
        };
        if !switch(fallback).load(Ordering::Relaxed) {
            match request(self.objects.clone()).await {
                Err(error) if is_unsupported(&error) => {}
                ended => return ended,
            }
        }
        let ended = request(fallback.objects.clone()).await;
        switch(fallback).store(ended.is_ok(), Ordering::Relaxed);
        ended
    }

    pub(crate) async fn exists(&self, path: &Path) -> Result<bool, Error> {
        Ok(self.len(path).await?.is_some())
    }

    /// Returns the length of a file, or `None` if there is none.
    pub(crate) async fn len(&self, path: &Path) -> Result<Option<u64>, Error> {
        Ok(self.meta(path).await?.map(|meta| meta.size))
    }

    pub(crate) async fn meta(&self, path: &Path) -> Result<Option<ObjectMeta>, Error> {
        optional(self.objects.head(path).await).map_err(|e| failed("read", path, &e))
    }

    /// Deletes files. It is no error if one is gone already.
    pub(crate) async fn delete<N: Name>(&self, names: &[N]) -> Result<(), Error> {
        if self.folder.is_some() && ROOTS.contains(&N::FOLDER) {
            // A crash must not bring one back trimmed, which would look like corruption.
            let paths: Vec<_> = names.iter().map(|it| it.path().to_string()).collect();
            let parent = N::FOLDER;
            let remove = move |root: &std::path::Path| {
                for path in paths {
                    folder::optional(dunlin_durable::remove(&root.join(path)))?;
                }
                // This fails unless it is empty.
                let _ = std::fs::remove_dir(root.join(parent));
                Ok(())
            };
            let action = format!("delete in the backup's {parent}");
            return self.in_folder(&action, remove).await;
        }
        for names in names.chunks(DELETES) {
            let attempt = |objects: Arc<dyn ObjectStore>| {
                let paths: Vec<_> = names.iter().map(|name| Ok(name.path())).collect();
                let deleted = objects.delete_stream(stream::iter(paths).boxed());
                deleted.map(optional).try_collect::<Vec<_>>()
            };
            let deleted = repeated(|| self.with_fallback(|it| &it.takes_deletes, attempt)).await;
            deleted.map_err(|e| failed("delete in", &N::FOLDER.into(), &e))?;
        }
        Ok(())
    }

    /// Makes deletes of manifests, leases and keys durable, even if a killed process made them.
    pub(crate) async fn sync_deletes(&self) -> Result<(), Error> {
        self.in_folder("sync the backup's folder", |root| {
            // A folder goes with its last file, which changes the top one.
            for name in ROOTS.into_iter().chain(["."]) {
                folder::optional(File::open(root.join(name)).and_then(|it| it.sync_all()))?;
            }
            Ok(())
        })
        .await
    }

    /// Does blocking work in the folder. Any other store returns the default.
    pub(crate) async fn in_folder<T: Default + Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&std::path::Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let Some(root) = self.folder.clone() else {
            return Ok(T::default());
        };
        let done = tokio::task::spawn_blocking(move || work(&root));
        joined(done.await).map_err(|e| Error::store(action.to_owned(), &e))
    }

    /// Lists the files of a kind, in order.
    pub(crate) async fn list<N: Name>(&self) -> Result<Vec<Listed<N>>, Error> {
        self.named(N::FOLDER.into(), None).await
    }

    /// Lists the files of a kind whose paths sort after `offset`.
    pub(crate) async fn list_after<N: Name>(&self, offset: &Path) -> Result<Vec<Listed<N>>, Error> {
        self.named(N::FOLDER.into(), Some(offset)).await
    }

    /// Lists the chunks that an owner has written, in order.
    pub(crate) async fn chunks_of(&self, owner: Stamp) -> Result<Vec<Listed<ChunkName>>, Error> {
        self.named(Path::from(ChunkName::FOLDER).join(owner.to_string()), None)
            .await
    }

    async fn named<N: Name>(
        &self,
        folder: Path,
        offset: Option<&Path>,
    ) -> Result<Vec<Listed<N>>, Error> {
        let listed =
            |path: &str, len, written| N::of_text(path).map(|name| Listed { name, len, written });
        let mut files: Vec<_> = if self.folder.is_some() {
            let entries = self
                .entries(folder.as_ref(), offset, |it| N::of_text(it).is_some())
                .await?;
            let entries = entries.into_iter().filter(|it| it.temporary.is_none());
            entries
                .filter_map(|it| listed(&it.name, it.len, it.written))
                .collect()
        } else {
            let list = || match offset {
                Some(offset) => self.objects.list_with_offset(Some(&folder), offset),
                None => self.objects.list(Some(&folder)),
            };
            let listed = |it: ObjectMeta| {
                ready(Ok(listed(
                    it.location.as_ref(),
                    it.size,
                    it.last_modified.into(),
                )))
            };
            let files = repeated(|| list().try_filter_map(listed).try_collect()).await;
            files.map_err(|error| failed("list", &folder, &error))?
        };
        files.sort_unstable_by_key(|file| file.name);
        Ok(files)
    }

    /// Lists files with their temporary ones, if the store is a folder.
    pub(crate) async fn entries(
        &self,
        folder: &str,
        offset: Option<&Path>,
        is_name: fn(&str) -> bool,
    ) -> Result<Vec<folder::Entry>, Error> {
        let action = format!("list the backup's {folder}");
        let (folder, offset) = (folder.to_owned(), offset.cloned().unwrap_or_default());
        let is_wanted = move |name: &str| name > offset.as_ref() && is_name(name);
        self.in_folder(&action, move |root| folder::list(root, &folder, &is_wanted))
            .await
    }

    /// Reads a sealed file. Returns `None` if there is none.
    pub(crate) async fn read<T: Sealed>(&self, name: impl Name) -> Result<Option<T>, Error> {
        let path = name.path();
        let sealed = self.whole(&path, T::KIND).await?;
        let decoded = sealed
            .map(|sealed| T::decode(&self.cipher(&path), &sealed))
            .transpose();
        decoded.map_err(|flaw| flaw.of(path))
    }

    /// Reads a manifest. Returns `None` if the run has been pruned.
    pub(crate) async fn manifest(&self, name: RunName) -> Result<Option<Manifest>, Error> {
        match self.read::<Manifest>(name).await? {
            Some(manifest) if manifest.name != name => {
                Err(Error::damaged(name.path(), "has another run"))
            }
            found => Ok(found),
        }
    }

    /// Reads a key file. Returns `None` if its recipient has been removed.
    pub(crate) async fn key_file(&self, name: KeyName) -> Result<Option<KeyFile>, Error> {
        let sealed = self.whole(&name.path(), Kind::Key).await?;
        let decoded = sealed.map(|it| KeyFile::decode(name, &it)).transpose();
        decoded.map_err(|flaw| flaw.of(name.path()))
    }

    pub(crate) async fn chunk(&self, name: ChunkName) -> Result<Bytes, Error> {
        let path = name.path();
        let sealed = self.whole(&path, Kind::Chunk).await?;
        let sealed = sealed.ok_or_else(|| missing(&path))?;
        match unseal(&self.cipher(&path), Kind::Chunk, &sealed).map_err(|flaw| flaw.of(&path))? {
            content if self.blind(hash(&content)) == name.hash => Ok(content.into()),
            _ => Err(Error::damaged(path, "has another chunk")),
        }
    }

    pub(crate) async fn index(&self, extent: Extent) -> Result<Index, Error> {
        let path = extent.segment.path();
        let sealed = self.range(&path, extent.range()).await?;
        if hash(&sealed) != extent.hash {
            let reason = "has an index that does not match its checksum";
            return Err(Error::damaged(path, reason));
        }
        let index = Index::decode(&self.cipher(&path), &sealed).map_err(|flaw| flaw.of(&path))?;
        match index.places().last().map_or(0, |(range, _)| range.end) {
            end if end == extent.range().start => Ok(index),
            _ => Err(Error::damaged(path, "contradicts itself")),
        }
    }

    pub(crate) async fn block(
        &self,
        path: &Path,
        range: Range<u64>,
        expected: &[u8; 32],
    ) -> Result<Records, Error> {
        let frame = self.range(path, range.clone()).await?;
        Records::open(&self.cipher(path), &frame, expected, range.start)
            .map_err(|flaw| flaw.of(path))
    }

    pub(crate) async fn range(&self, path: &Path, range: Range<u64>) -> Result<Bytes, Error> {
        let error = match optional(self.objects.get_range(path, range.clone()).await) {
            Ok(None) => return Err(missing(path)),
            Ok(Some(bytes)) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
            Ok(Some(_)) => None,
            Err(error) => Some(error),
        };
        // Stores have no error of its own for a range beyond the end.
        match (self.len(path).await, error) {
            (Ok(Some(len)), _) if len < range.end => {
                Err(Error::damaged(path, format!("is cut off at byte {len}")))
            }
            (_, Some(error)) => Err(failed("read", path, &error)),
            (_, None) => Err(Error::damaged(path, "has arrived in part")),
        }
    }

    async fn whole(&self, path: &Path, kind: Kind) -> Result<Option<Bytes>, Error> {
        let unreadable = |error| failed("read", path, &error);
        let Some(found) = optional(self.objects.get(path).await).map_err(unreadable)? else {
            return Ok(None);
        };
        if found.meta.size > kind.max_sealed_len() {
            return Err(Error::damaged(path, "is too long"));
        }
        found.bytes().await.map(Some).map_err(unreadable)
    }
}

fn is_unsupported(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<Unsupported>() || error.source().is_some_and(is_unsupported)
}

/// Repeats a list or a delete. The client of S3 repeats most requests automatically, but not these
/// two if their answers break off.
async fn repeated<T, F>(attempt: impl Fn() -> F) -> object_store::Result<T>
where
    F: Future<Output = object_store::Result<T>>,
{
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(object_store::Error::Generic { .. }) => {}
            ended => return ended,
        }
    }
    attempt().await
}

fn optional<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn failed(verb: &str, path: &Path, error: &object_store::Error) -> Error {
    Error::store(format!("{verb} the backup's {path}"), error)
}

pub(crate) fn missing(path: &Path) -> Error {
    Error::damaged(path, "is missing")
}
