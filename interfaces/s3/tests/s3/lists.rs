//! Lists, compared with a model.

use std::collections::BTreeSet;

use dunlin_s3::store::{Bucket, Listing};
use dunlin_sim::Cluster;

use crate::objects::put;

#[test]
#[ignore = "long"]
fn pages_add_up_to_the_folded_keys() {
    for version in [2, 3] {
        Cluster::new(3)
            .version(version)
            .seeds(0..1)
            .run(async |net| {
                let bucket = Bucket::new(&net.client().await?, None);
                let word = |len: u64| {
                    String::from_iter(
                        (0..len).map(|_| ['a', '/', '\0', 'ü'][net.random() as usize % 4]),
                    )
                };
                let mut keys = BTreeSet::from_iter((0..150).map(|_| word(1 + net.random() % 5)));
                keys.extend(
                    (0..150)
                        .map(|it| format!("a/{it}"))
                        .chain(["a".repeat(4_096), "b".repeat(4_095) + "/"]),
                );
                let mut etag = String::new();
                for key in &keys {
                    etag = put(&bucket, key, "value", None).await?;
                }
                bucket.client.put(&b"a\xff/"[..], "not UTF-8").await?;
                for turn in 0..40 {
                    let (prefix, delimiter) = (word(net.random() % 3), word(net.random() % 3));
                    let marker = word(net.random() % 4);
                    let fold = |key: &String| {
                        let found = key
                            .strip_prefix(&prefix)?
                            .find(&delimiter)
                            .filter(|_| !delimiter.is_empty());
                        Some(
                            key[..found
                                .map_or(key.len(), |at| prefix.len() + at + delimiter.len())]
                                .to_owned(),
                        )
                    };
                    let expected =
                        BTreeSet::from_iter(keys.iter().filter_map(fold).filter(|it| *it > marker));
                    let limit = [1, 7, 30, 1_000][net.random() as usize % 4];
                    let mut listing = Listing {
                        prefix: &prefix,
                        delimiter: &delimiter,
                        limit,
                        ..Listing::default()
                    };
                    listing.start_after(&marker);
                    let mut listed = Vec::new();
                    loop {
                        let page = bucket.list(&listing).await?;
                        assert!(
                            page.items
                                .iter()
                                .all(|(_, it)| it.len == 5 && it.digests.etag == etag)
                        );
                        listed.extend(
                            page.items
                                .iter()
                                .map(|it| &it.0)
                                .chain(&page.prefixes)
                                .cloned(),
                        );
                        assert_eq!(
                            page.next.is_some(),
                            listed.len() < expected.len(),
                            "{listing:?}"
                        );
                        match &page.next {
                            Some(after) if turn % 2 == 0 => listing.after = after.clone(),
                            Some(_) => listing.start_after(page.last().unwrap()),
                            None => break,
                        }
                        assert_eq!(page.count(), limit);
                    }
                    listed.sort();
                    assert_eq!(listed, Vec::from_iter(expected), "{listing:?}");
                }
                Ok(())
            });
    }
}

#[test]
fn a_scan_of_attributes_moves_no_values() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        for key in 0..12 {
            client
                .put(key, vec![0_u8; 200_000])
                .attribute("a", "b")
                .await?;
        }
        let page = client
            .scan()
            .sorted()
            .attributes_only()
            .pages()
            .next()
            .await?
            .unwrap();
        assert_eq!(page.len(), 12);
        assert!(page.iter().all(|it| it.value.is_empty()
            && it.value_len == 200_000
            && it.attributes.0.len() == 1));
        Ok(())
    });
}
