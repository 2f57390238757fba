//! Walks through the chunks. These are not made of `Flatten`, which compiles to more.

use std::{slice, vec};

use crate::map::Place;

/// Some entries of a map, by rising key.
#[derive(Debug)]
pub struct Range<'a, K, V> {
    front: slice::Iter<'a, (K, V)>,
    between: slice::Iter<'a, Vec<(K, V)>>,
    back: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Range<'a, K, V> {
    pub(crate) fn all(chunks: &'a [Vec<(K, V)>]) -> Self {
        Self { front: [].iter(), between: chunks.iter(), back: [].iter() }
    }

    pub(crate) fn between(chunks: &'a [Vec<(K, V)>], start: Place, end: Place) -> Self {
        match chunks.get(start.chunk..=end.chunk).filter(|_| start < end) {
            Some([only]) => Self { front: only[start.index..end.index].iter(), ..Self::all(&[]) },
            Some([first, between @ .., last]) => Self {
                front: first[start.index..].iter(),
                between: between.iter(),
                back: last[..end.index].iter(),
            },
            Some([]) | None => Self::all(&[]),
        }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front.len() == 0 {
            self.front = self.between.next().map_or_else(|| std::mem::take(&mut self.back), |it| it.iter());
        }
        self.front.next().map(|(key, value)| (key, value))
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 {
            self.back =
                self.between.next_back().map_or_else(|| std::mem::take(&mut self.front), |it| it.iter());
        }
        self.back.next_back().map(|(key, value)| (key, value))
    }
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { front: self.front.clone(), between: self.between.clone(), back: self.back.clone() }
    }
}

/// All entries of a map, by rising key.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    pub(crate) range: Range<'a, K, V>,
    pub(crate) left: usize,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        self.range.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        self.range.next_back()
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { range: self.range.clone(), left: self.left }
    }
}

/// The keys of a map, or the items of a set, rising.
#[derive(Debug)]
pub struct Keys<'a, K, V>(pub(crate) Iter<'a, K, V>);

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        self.0.next().map(|(key, _)| key)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<K, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(key, _)| key)
    }
}

impl<K, V> ExactSizeIterator for Keys<'_, K, V> {}

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The entries that a map gives away, by rising key.
#[derive(Debug)]
pub struct IntoIter<K, V> {
    pub(crate) front: vec::IntoIter<(K, V)>,
    pub(crate) chunks: vec::IntoIter<Vec<(K, V)>>,
    pub(crate) left: usize,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.left = self.left.checked_sub(1)?;
        if self.front.len() == 0 {
            self.front = self.chunks.next()?.into_iter();
        }
        self.front.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<K, V> ExactSizeIterator for IntoIter<K, V> {}
