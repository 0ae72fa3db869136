//! The compared systems.

mod erlang;
mod kameo;
mod qmesh;
mod ractor;

use anyhow::Result;
use clap::ValueEnum;

use self::{erlang::Erlang, kameo::Kameo, qmesh::Qmesh, ractor::Ractor};
use crate::{
    library,
    scenario::{Sample, Scenario},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum System {
    Qmesh,
    Ractor,
    Kameo,
    Erlang,
}

/// What the systems keep between measurements.
#[derive(Debug, Default)]
pub(crate) struct Systems {
    /// Started by its first measurement.
    erlang: Option<Erlang>,
}

impl System {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Qmesh => "qmesh",
            Self::Ractor => "ractor",
            Self::Kameo => "kameo",
            Self::Erlang => "Erlang",
        }
    }
}

impl Systems {
    pub(crate) async fn measure(
        &mut self,
        system: System,
        scenario: Scenario,
        operations: u64,
    ) -> Result<Sample> {
        match system {
            System::Qmesh => library::measure::<Qmesh>(scenario, operations).await,
            System::Ractor => library::measure::<Ractor>(scenario, operations).await,
            System::Kameo => library::measure::<Kameo>(scenario, operations).await,
            System::Erlang => {
                let erlang = self.erlang.take().map_or_else(Erlang::spawn, Ok)?;
                self.erlang.insert(erlang).measure(scenario, operations).await
            }
        }
    }
}
