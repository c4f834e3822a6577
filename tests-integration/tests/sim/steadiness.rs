//! Checks that a fleet without new faults keeps its leader and answers every request. Elsewhere, a request may fail.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use causeway_proto::presence::ClaimKey;
use causeway_rpc::wire::tunnels::tunnel_change::Action;

use crate::clients::BOUND;
use crate::world::{Checked, World, invariant};

const ROUNDS: usize = 3;
/// Long enough for any election timeout. Earlier requests also end within it.
const IDLE_TIME: Duration = Duration::from_secs(10);

impl World {
    /// Each running node reads consistently, and writes if it votes, one after the other.
    pub(crate) fn check_steadiness(&mut self) -> Checked {
        let term = |world: &Self| world.running().iter().map(|(_, process)| process.raft().term).max();
        let first_term = term(self);
        self.history.paused = true;
        self.run_for(IDLE_TIME)?;
        for round in 0..ROUNDS {
            for (machine, _) in self.running() {
                self.write_and_read(machine, round % 2 == 0)?;
            }
        }
        self.history.paused = false;
        invariant!(term(self) == first_term, "availability: an election without a fault, in term {first_term:?}");
        self.log(format_args!("steady in term {}", first_term.unwrap()));
        Ok(())
    }

    fn write_and_read(&mut self, machine: usize, value: bool) -> Checked {
        let process = self.process(machine).unwrap();
        let (admin, votes) = (process.handles.admin.clone(), process.handles.status.is_voter(process.id()));
        let requests = async move {
            if votes {
                admin.change_tunnels(&Action::Enabled(value)).await?;
            }
            admin.consistent_claims(ClaimKey::certificate([1; 32])).await
        };
        let is_answered = Rc::new(Cell::new(false));
        let answered = Rc::clone(&is_answered);
        self.request(machine, requests, move |_, reply| {
            invariant!(reply.is_ok(), "availability: a request at n{machine} fails without a fault: {reply:?}");
            answered.set(true);
            Ok(())
        });
        invariant!(self.run_until(BOUND, |_| is_answered.get())?, "availability: n{machine} does not answer");
        Ok(())
    }
}
