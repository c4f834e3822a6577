//! Checks a Terraform plan before it is applied, and reports the changes that would disrupt a running fleet. It does no I/O.

mod plan;
mod rules;

use clap::ValueEnum;
use serde::Serialize;

pub(crate) use plan::Plan;

/// What a plan may do only if that is allowed by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Rule {
    /// Destroy more voters than the fleet can lose, without a graceful leave.
    Voters,
    /// Change a region's ID, or reuse an ID for another region.
    RegionId,
    /// Release a public IP address.
    Address,
    /// Replace several machines at once, or create one while the mesh key changes.
    Rolling,
    /// Destroy more than half of a region.
    Region,
    /// Leave Headscale without a link.
    Unlink,
    /// Change a certificate authority.
    Ca,
}

/// Why a plan is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Reason {
    /// The rule that the plan breaks, which `--allow` can waive.
    pub rule: Rule,
    /// The explanation.
    pub text: String,
}

impl Plan {
    /// All reasons to refuse the plan.
    #[must_use]
    pub(crate) fn reasons(&self) -> Vec<Reason> {
        let rules = [
            (Rule::Voters, rules::voters(self)),
            (Rule::RegionId, rules::region_ids(self)),
            (Rule::Address, rules::addresses(self)),
            (Rule::Rolling, rules::rolling(self)),
            (Rule::Rolling, rules::mesh_key(self)),
            (Rule::Rolling, rules::first_policy(self)),
            (Rule::Region, rules::regions(self)),
            (Rule::Region, rules::fleet(self)),
            (Rule::Unlink, rules::unlink(self)),
            (Rule::Ca, rules::authorities(self)),
        ];
        rules.into_iter().flat_map(|(rule, texts)| texts.into_iter().map(move |text| Reason { rule, text })).collect()
    }
}

#[cfg(test)]
mod tests;
