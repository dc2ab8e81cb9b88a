//! The replicated state as bytes: the content of a snapshot, which replaces the beginning of the log,
//! and of a backup. Both add a checksum.
//!
//! The same log gives the same bytes.

use std::io::{self, BufWriter, Write};

use minicbor::encode::write::Writer;
use minicbor::{Decode, Encode};

use crate::machine::dedupe::ResponseCache;
use crate::machine::{LeaderToken, Machine};
use crate::model::FeatureLevel;
use crate::state::State;

/// A copy of the state, so that the log can be applied while it is written.
#[derive(Encode, Decode)]
pub struct Image {
    #[n(0)]
    pub state: State,
    #[n(1)]
    responses: ResponseCache,
    #[n(2)]
    token: LeaderToken,
}

/// Why a state cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("the state cannot be decoded")]
    Decode(#[from] minicbor::decode::Error),
    #[error(
        "the state has feature level {level}; this version of Torus supports {}",
        FeatureLevel::OWN
    )]
    Level { level: FeatureLevel },
}

impl Image {
    pub fn of(machine: &Machine) -> Self {
        Self {
            state: machine.state.clone(),
            responses: machine.responses.clone(),
            token: machine.token,
        }
    }

    /// For a backup: operators may make one, and its file may be kept anywhere.
    pub fn without_secrets(mut self) -> Self {
        self.state.tables.remove(&crate::model::Table::Secrets);
        // The digest of a request would let them guess a passphrase in it.
        self.state.tables.remove(&crate::model::Table::Requests);
        self.state.ledger.iter_mut().for_each(|ledger| ledger.passwords.clear());
        self
    }

    pub fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut to = BufWriter::new(to);
        minicbor::encode(self, Writer::new(&mut to)).map_err(io::Error::other)?;
        to.flush()
    }

    pub fn read(bytes: &[u8]) -> Result<Machine, ImageError> {
        minicbor::decode::<Self>(bytes)?.restore()
    }

    /// The machine with this state. Its history starts empty.
    pub fn restore(mut self) -> Result<Machine, ImageError> {
        let level = self.state.level;
        if level > FeatureLevel::OWN {
            return Err(ImageError::Level { level });
        }
        let names = self.state.volumes.values().map(|volume| (volume.name.clone(), volume.id));
        self.state.names = names.collect();
        self.state.index_credentials();
        self.state.audit_size = self.state.audit.iter().map(|entry| entry.size()).sum();
        Ok(Machine::restored(self.state, self.responses, self.token))
    }
}
