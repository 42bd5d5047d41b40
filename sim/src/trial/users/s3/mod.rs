//! `Creators`: S3 clients that race to create objects with `If-None-Match: *`.
//!
//! Some use multipart uploads. Their completions are cancelled at random points, and race with a
//! retry or an abort through another front end.

mod race;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Attributes, Client, Key, Level};
use dunlin_protocol::{Tick, Version};
use dunlin_s3::store::{Bucket, Completion, Conditions, Content, ListedPart, Listing, Upload};
use dunlin_s3::{Code, Error};
use tokio::time::timeout;

use self::race::{Answer, Claim, Race};
use crate::checker::history::Value;
use crate::random::Random;
use crate::trial::invariant::Invariant;
use crate::trial::journal::value::{encode, verified};
use crate::trial::journal::{CHUNK_LEN, Journal};
use crate::trial::part::Part;

const PREFIX: &str = "objects/";
/// A part has two chunks.
const PART_LEN: usize = CHUNK_LEN as usize * 3 / 2;

pub(in crate::trial) struct Creators {
    journal: Rc<Journal>,
    space: usize,
    /// One for each front end.
    clients: [Client; 2],
    races: RefCell<BTreeMap<String, Race>>,
    last_value: Cell<Value>,
}

impl Creators {
    /// Connects the clients, if the plan has them and a keyspace with serial operations.
    pub(in crate::trial) async fn connect(journal: Rc<Journal>) -> Option<Rc<Self>> {
        let space = journal.plan.spaces.iter().position(|it| !it.is_off());
        let space = space.filter(|_| journal.plan.parts.has(Part::S3))?;
        let clients = [
            journal.connect(0, |_| ()).await,
            journal.connect(1, |_| ()).await,
        ];
        Some(Rc::new(Self {
            journal,
            space,
            clients,
            races: RefCell::default(),
            last_value: Cell::new(0),
        }))
    }

    /// Plays one race after another during a round.
    pub(in crate::trial) async fn work(self: Rc<Self>, mut random: Random) {
        while self.journal.is_busy.get() {
            let key = format!("{PREFIX}{}", self.unique());
            let is_unconditional = random.chance(0.3);
            let race = Race {
                began: self.journal.now(),
                is_unconditional,
                ..Race::default()
            };
            self.races.borrow_mut().insert(key.clone(), race);
            self.register(key.clone().into());
            let compete = |front| {
                let value = self.unique();
                Box::pin(self.compete(front, &key, value, random.fork("creator", value as u64)))
            };
            if is_unconditional {
                compete(0).await;
            } else {
                tokio::join!(biased; compete(0), compete(1));
            }
            self.journal.pause(random.millis(100, 1_500)).await;
        }
    }

    async fn compete(&self, front: usize, key: &str, value: Value, mut random: Random) {
        let ended = if random.chance(0.7) && self.clients[front].cluster_version() >= Version::S3 {
            Box::pin(self.upload(front, key, value, &mut random)).await
        } else {
            tokio::time::sleep(random.exponential(Duration::from_millis(30))).await;
            self.put(front, key, value, random.between(1, 3_000) as usize)
                .await
        };
        let read = Box::pin(self.read(1 - front, key)).await;
        self.journal
            .remark(|| format!("creator {value} of {key}: {ended:?}, then {read:?}"));
    }

    async fn put(&self, front: usize, key: &str, value: Value, len: usize) -> Result<(), Error> {
        let (invoked, content) = (self.journal.stamp(), Content::of_bytes(encode(value, len)));
        let put = self
            .bucket(front)
            .put(key, content, Attributes::default(), &self.conditions(key))
            .await;
        match put.as_ref().map_err(|it| it.code) {
            Ok(_) => self.note(key, invoked, Claim::Is(value)),
            Err(Code::PreconditionFailed) => self.note(key, invoked, Claim::IsOther(value)),
            Err(Code::InternalError) => {}
            Err(_) => self.note(key, invoked, Claim::Never(value)),
        }
        put.map(drop)
    }

    async fn upload(
        &self,
        front: usize,
        key: &str,
        value: Value,
        random: &mut Random,
    ) -> Result<(), Error> {
        let began = self.journal.now();
        let upload = self
            .bucket(front)
            .create_upload(key, Attributes::default(), None, Conditions::default())
            .await?;
        let mut request = Completion {
            conditions: self.conditions(key),
            ..Completion::default()
        };
        let bytes = encode(value, PART_LEN + random.index(PART_LEN));
        for (number, part) in (1..).zip(bytes.chunks(PART_LEN)) {
            self.register(upload.part_key(number));
            let digests = upload
                .put_part(number, Content::of_bytes(bytes.slice_ref(part)))
                .await?;
            request.parts.push(ListedPart { number, digests });
        }
        // A completion takes about as long as the steps so far.
        let millis = self.journal.now().since(began).as_millis() as u64 + 1;
        let (limit, delay) = (random.millis(0, 3 * millis), random.millis(0, 2 * millis));
        let first = timeout(limit, self.complete(&upload, key, value, &request));
        let second = async {
            tokio::time::sleep(delay).await;
            // This shows the version that the first completion may have written.
            let _ = Box::pin(self.read(1 - front, key)).await;
            let upload = self.bucket(1 - front).upload(key, &upload.id.to_string())?;
            if random.chance(0.6) {
                if random.chance(0.5) {
                    upload.await_copy().await?;
                }
                return self.complete(&upload, key, value, &request).await;
            }
            let invoked = self.journal.stamp();
            upload.abort().await?;
            self.note(key, invoked, Claim::Never(value));
            Ok(())
        };
        tokio::join!(biased; first, second).1
    }

    async fn complete(
        &self,
        upload: &Upload,
        key: &str,
        value: Value,
        request: &Completion,
    ) -> Result<(), Error> {
        let invoked = self.journal.stamp();
        upload.complete(request).await.inspect_err(|error| {
            if error.code == Code::PreconditionFailed {
                self.note(key, invoked, Claim::IsOther(value));
            }
        })?;
        self.note(key, invoked, Claim::Is(value));
        upload.discard_parts().await
    }

    /// Reads an object, checks all its bytes, and returns its ETag.
    async fn read(&self, front: usize, key: &str) -> Result<Option<String>, Error> {
        let invoked = self.journal.stamp();
        let Some(object) = self.bucket(front).get(key).await? else {
            self.note(key, invoked, Claim::Absent);
            return Ok(None);
        };
        self.races
            .borrow_mut()
            .entry(key.to_owned())
            .or_default()
            .versions
            .insert(object.value.version);
        self.note(
            key,
            invoked,
            Claim::Is(verified(&object.value.into_bytes().await?)),
        );
        Ok(Some(object.digests.etag))
    }

    /// Judges the races of the round in the healthy cluster.
    pub(in crate::trial) async fn audit(&self) {
        let journal = &self.journal;
        let mut etags = BTreeMap::new();
        let keys = Vec::from_iter(self.races.borrow().keys().cloned());
        for key in keys {
            let etag = journal
                .insist("read an object", async || self.read(0, &key).await)
                .await;
            etags.extend(etag.map(|it| (key, it)));
        }
        let listing = Listing {
            prefix: PREFIX,
            limit: 4_000,
            ..Listing::default()
        };
        let page = journal
            .insist("list objects", async || self.bucket(0).list(&listing).await)
            .await;
        let listed = BTreeMap::from_iter(
            page.items
                .into_iter()
                .map(|(key, it)| (key, it.digests.etag)),
        );
        for key in listed
            .keys()
            .filter(|it| !etags.contains_key(*it) && self.races.borrow().contains_key(*it))
        {
            // A write in doubt may have landed after the first read.
            if journal
                .insist("read an object", async || self.read(0, key).await)
                .await
                .is_none()
            {
                journal.fail(
                    Invariant::ObjectsAreAtomic.broken(format!("{key} is listed, but missing")),
                );
            }
        }
        for (key, race) in self.races.take() {
            let is_covered = page.next.as_deref().is_none_or(|it| key.as_bytes() <= it);
            let verdict = match etags.get(&key) {
                Some(etag) if is_covered && listed.get(&key) != Some(etag) => {
                    Err("a list lacks it")
                }
                _ => race.check(),
            };
            let is_given_up = journal.unplanned.borrow()
                [&(self.space, Key::new(key.clone()).expect("it is short"))];
            if let Err(how) = verdict
                && !is_given_up
                && !journal
                    .facts
                    .borrow()
                    .has_upheaval(&(race.began..journal.now()))
            {
                journal.fail(Invariant::ObjectsAreAtomic.broken(format!("{key}: {how}: {race:?}")));
            }
        }
        if journal.plan.collects {
            journal
                .insist("remove the uploads", async || self.remove_uploads().await)
                .await;
        }
    }

    /// Deletes what would take a week to expire, since the run waits for all values with a TTL.
    async fn remove_uploads(&self) -> crate::Result {
        let client = self.bucket(0).client;
        let mut scan = client
            .scan()
            .prefix(Key::INTERNAL)
            .keys_only()
            .consistency(Level::All);
        let mut deletes = Vec::new();
        while let Some(entry) = scan.next().await {
            deletes.push(client.delete(&entry?.key).consistency(Level::Serial));
        }
        let mut results = client.write_many(deletes);
        while results.next().await.transpose()?.is_some() {}
        Ok(())
    }

    fn bucket(&self, front: usize) -> Bucket {
        let mut bucket = Bucket::new(
            &self.clients[front].in_keyspace(&self.journal.name_of(self.space)),
            None,
        );
        bucket.min_part_len = PART_LEN as u64;
        bucket
    }

    fn conditions(&self, key: &str) -> Conditions {
        Conditions {
            if_match: None,
            if_none_match: (!self.races.borrow()[key].is_unconditional).then(|| "*".to_owned()),
            version: None,
        }
    }

    fn unique(&self) -> Value {
        self.last_value.replace(self.last_value.get() + 1)
    }

    fn register(&self, key: bytes::Bytes) {
        let key = Key::new(key).expect("it is short");
        self.journal
            .unplanned
            .borrow_mut()
            .insert((self.space, key), false);
    }

    fn note(&self, key: &str, invoked: Tick, claim: Claim) {
        if matches!(claim, Claim::Is(_)) {
            self.journal.act(Part::S3);
        }
        let answer = Answer {
            invoked,
            returned: self.journal.stamp(),
            claim,
        };
        self.races
            .borrow_mut()
            .get_mut(key)
            .expect("the race has begun")
            .answers
            .push(answer);
    }
}
