//! Layers against a model.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::{Attributes, Key, SplitMix, Stamp};
use object_store::memory::InMemory;

use super::*;
use crate::format::{Body, Record, Value};

type Model = BTreeMap<(u16, Key), Value>;

const NOW: Millis = Millis(2);

/// Writes a layer whose partitions come in any order, and applies it to the model.
async fn write(
    segments: &Arc<Segments>,
    random: &mut SplitMix,
    model: &mut Model,
) -> Option<Layer> {
    let mut below = |end: u64| random.draw() % end;
    let (mut writer, mut unfinished) = (Writer::new(segments.clone()), Vec::new());
    let start = below(6);
    for partition in (0..below(7)).map(|it| ((start + 5 * it) % 6) as u16) {
        let mut changed = model.clone();
        for attempt in 0..=below(2) {
            if attempt > 0 || below(5) == 0 {
                writer.reset(partition);
                changed.retain(|(it, _), _| *it != partition);
            }
            for key in 0..12 {
                let key = Key::new(vec![key]).expect("it has a byte");
                let len = if below(60) == 0 { 300_000 } else { below(40) };
                let value = (below(4) > 0).then(|| Value {
                    expires_at: Millis(below(4)),
                    attributes: Attributes::default(),
                    body: Body::Whole(vec![below(256) as u8; len as usize].into()),
                });
                if below(2) == 0 {
                    changed.remove(&(partition, key.clone()));
                    let live = value.clone().filter(|it| !it.has_expired(NOW));
                    changed.extend(live.map(|it| ((partition, key.clone()), it)));
                    writer.push(partition, &Record { key, value });
                    writer.flush_if_full().await.expect("it is in memory");
                }
            }
        }
        match below(8) {
            0 => unfinished.push(partition),
            1 => drop((writer.layer().await, std::mem::replace(model, changed))),
            _ => *model = changed,
        }
    }
    let layer = writer.layer().await.expect("it is in memory");
    layer.map(|it| Layer { unfinished, ..it })
}

async fn read(store: &Store, layers: &[Layer]) -> Result<Model, Error> {
    let (mut merged, mut found) = (Merged::open(store, layers).await?, Model::new());
    for partition in merged.partitions() {
        merged.enter(partition).await?;
        while let Some(Record { key, value }) = merged.next().await? {
            let live = value.filter(|it| !it.has_expired(NOW));
            found.extend(live.map(|it| ((partition, key), it)));
        }
    }
    Ok(found)
}

#[tokio::test]
async fn layers_say_what_was_written_however_they_are_merged() -> Result<(), Error> {
    for seed in 0..12 {
        let random = &mut SplitMix::new(seed);
        let store = Store::new(Arc::new(InMemory::new()));
        let segment_bytes = [100, 600, 8 << 20][seed as usize % 3];
        let segments = Segments::new(&store, Stamp::ZERO, segment_bytes);
        let (mut layers, mut model) = (Vec::new(), Model::new());
        for step in 0..12 {
            layers.extend(write(&segments, random, &mut model).await);
            if step % 3 == 2 && !layers.is_empty() {
                let from = random.draw() as usize % layers.len();
                let (writer, merged) = (Writer::new(segments.clone()), layers.split_off(from));
                layers.extend(merge(writer, &merged, from == 0, NOW).await?);
            }
            assert!(read(&store, &layers).await? == model, "{seed}, {step}");
        }
    }
    Ok(())
}
