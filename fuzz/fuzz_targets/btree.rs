//! A database with pages of 512 bytes. If it passes the check, so does its copy with another page size.
#![no_main]

use std::collections::BTreeMap;
use std::sync::Arc;

use dqlite_formats::btree::{Pages, check, has_wrong_root, header, repack};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let old: BTreeMap<u32, Arc<[u8]>> =
        (1..).zip(data.as_chunks::<512>().0.iter().map(|page| Arc::from(&page[..]))).collect();
    if old.get(&1).is_none_or(|first| header::check(first).is_err()) {
        return;
    }
    let pages = Pages { count: old.len() as u32, size: 512, read: &|no| Ok(old[&no].clone()) };
    let _any = has_wrong_root(pages);
    let mut new = BTreeMap::<u32, Arc<[u8]>>::new();
    let copied = repack(pages, 1024, &mut |no, image| {
        assert!(new.insert(no, image.into()).is_none(), "page {no} is written twice");
        Ok(())
    });
    if let (Ok(_), Ok(())) = (check(pages), copied) {
        check(Pages { count: new.len() as u32, size: 1024, read: &|no| Ok(new[&no].clone()) }).unwrap();
    }
});
