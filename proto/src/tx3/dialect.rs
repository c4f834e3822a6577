//! The variants of tx3. An address implies one, and a control stream speaks it.

/// The protocol variant of a control stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Dialect {
    /// The dialect of the original `tx3` crate as published, in which a notice is just a token.
    A,
    /// The dialect of the original tx3 source repository, in which a notice also has the initiator's address.
    B,
    /// Causeway's dialect, with typed records in both directions.
    C,
}
