//! Stable sorts that share one copy of the standard algorithm. Calling `slice::sort_by` directly
//! adds a copy of about 5 kB to the binary for each element type and comparison.

// All indices are below the length of the list that they index.
#![allow(clippy::indexing_slicing)]

use std::cmp::Ordering;

/// Like [`slice::sort_by`].
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &|a, b| compare(&items[a], &items[b]));
    for (index, other) in swaps.into_iter().enumerate() {
        items.swap(index, other);
    }
}

/// Like [`slice::sort_by_key`].
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |a, b| key(a).cmp(&key(b)));
}

/// Returns the index with which to swap each element, from first to last, to sort the list.
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources = Vec::from_iter(0..len);
    sources.sort_by(|a, b| compare(*a, *b));
    for index in 0..len {
        // An earlier swap may have moved the element.
        while sources[index] < index {
            sources[index] = sources[sources[index]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_short_list_is_sorted_as_by_the_standard_library() {
        for len in 0..=6 {
            for digits in 0..4_u32.pow(len) {
                let keys = (0..len).map(|place| digits / 4_u32.pow(place) % 4);
                let mut items = Vec::from_iter(keys.enumerate());
                let mut expected = items.clone();
                expected.sort_by_key(|(_, key)| *key);
                super::sort_by_key(&mut items, |(_, key)| *key);
                assert_eq!(items, expected);
            }
        }
    }
}
