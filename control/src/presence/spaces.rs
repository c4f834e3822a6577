//! An array indexed by key space.

use std::ops::{Index, IndexMut};

use causeway_proto::presence::KeySpace;

/// A value for each [`KeySpace`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PerSpace<T>([T; KeySpace::ALL.len()]);

impl<T> PerSpace<T> {
    /// Calls `make` for each key space.
    pub fn from_fn(mut make: impl FnMut(KeySpace) -> T) -> Self {
        Self(std::array::from_fn(|at| make(KeySpace::ALL[at])))
    }
}

impl PerSpace<usize> {
    /// The sum over all spaces.
    #[must_use]
    pub fn sum(&self) -> usize {
        self.0.iter().sum()
    }
}

impl<T> Index<KeySpace> for PerSpace<T> {
    type Output = T;

    #[inline]
    fn index(&self, space: KeySpace) -> &T {
        &self.0[space as usize]
    }
}

impl<T> IndexMut<KeySpace> for PerSpace<T> {
    fn index_mut(&mut self, space: KeySpace) -> &mut T {
        &mut self.0[space as usize]
    }
}
