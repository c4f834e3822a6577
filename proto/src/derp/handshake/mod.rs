//! Login (`derp.md` section 4): each phase is a type, finishing one yields the next.

pub mod client;
pub mod server;

/// The result of reading input in one phase.
#[derive(Debug)]
pub enum Step<Again, Done> {
    /// More bytes are needed to finish the phase.
    More(Again),
    /// The phase is over.
    Done(Done),
}

#[cfg(test)]
mod tests;
