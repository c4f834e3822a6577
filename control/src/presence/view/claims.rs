//! The values of the view's map: the claims on one key, and how the key is counted.

/// A claim in the map. It refers to its owner by slot, so that it fits into 16 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) clock_us: u64,
    pub(super) owner: u16,
    pub(super) home: bool,
    pub(super) behind_derper: bool,
}

/// Which of the [`KeyCounts`] include a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyStatus {
    /// The key has a valid claim.
    pub(super) present: bool,
    /// The key has a valid claim by a node in the observer's region.
    pub(super) in_region: bool,
}

/// The number of distinct keys in a key space.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct KeyCounts {
    pub(super) present: usize,
    pub(super) in_region: usize,
}

impl KeyCounts {
    pub(super) fn count(&mut self, old: KeyStatus, new: KeyStatus) {
        self.present = self.present + usize::from(new.present) - usize::from(old.present);
        self.in_region = self.in_region + usize::from(new.in_region) - usize::from(old.in_region);
    }
}

/// The claims on one key: at most one per owner, and nearly always just one.
#[derive(Debug, Clone)]
pub(super) enum Claims {
    One(Claim, KeyStatus),
    Many(Box<[Claim]>, KeyStatus),
}

const _: () = assert!(size_of::<Claim>() == 16 && size_of::<Claims>() == 24);

impl Claims {
    pub(super) fn as_slice(&self) -> &[Claim] {
        match self {
            Self::One(claim, _) => std::slice::from_ref(claim),
            Self::Many(claims, _) => claims,
        }
    }

    pub(super) const fn status(&self) -> KeyStatus {
        match self {
            Self::One(_, status) | Self::Many(_, status) => *status,
        }
    }

    pub(super) fn from_vec(claims: Vec<Claim>, status: KeyStatus) -> Option<Self> {
        match claims.as_slice() {
            [] => None,
            [claim] => Some(Self::One(*claim, status)),
            _ => Some(Self::Many(claims.into_boxed_slice(), status)),
        }
    }
}
