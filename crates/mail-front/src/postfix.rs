//! Answers Postfix's questions, so that it needs neither Dovecot nor tables of its own.
//!
//! | module | job |
//! | --- | --- |
//! | [`listener`] | who may connect |
//! | [`wire`] | requests and responses of one connection, within limits of size and time |
//! | [`sasl`], [`socketmap`], [`policy`], [`milter`] | the protocols |
//! | [`store`], [`domains`] | what they ask the nodes; what is remembered |
//! | [`logins`], [`authors`] | whether a user may still send, and under which names |
//! | [`forwards`] | whether mail would leave by a forward |
//! | [`shadows`] | the copies of queued mail in the spool |
//! | [`recovery`] | the reload of Postfix after an outage |
//!
//! Postfix turns a negative response into a permanent rejection, so only the directory's active copy can cause one,
//! except in the domains of `postfix.alert_domains`.

mod authors;
mod domains;
mod forwards;
#[cfg(test)]
#[path = "postfix/fuzz_test.rs"]
mod fuzz;
mod listener;
mod logins;
mod milter;
#[cfg(test)]
mod milter_test;
mod policy;
#[cfg(test)]
mod protocol_test;
mod recovery;
mod sasl;
mod shadows;
mod socketmap;
mod store;
mod wire;

pub use listener::{close, listen};

/// One of the listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Sasl,
    Socketmap,
    Policy,
    Milter,
}

impl Protocol {
    const ALL: [Self; 4] = [Self::Sasl, Self::Socketmap, Self::Policy, Self::Milter];

    /// The name of its socket, and of its key in `[postfix]`.
    fn name(self) -> &'static str {
        match self {
            Self::Sasl => "auth",
            Self::Socketmap => "lookup",
            Self::Policy => "policy",
            Self::Milter => "milter",
        }
    }

    fn address(self, settings: &crate::settings::Postfix) -> Option<std::net::SocketAddr> {
        match self {
            Self::Sasl => settings.auth,
            Self::Socketmap => settings.lookup,
            Self::Policy => settings.policy,
            // It needs the files in the queue directory.
            Self::Milter => None,
        }
    }

    /// The label `listener` of the metrics.
    fn label(self) -> &'static str {
        match self {
            Self::Sasl => "postfix_auth",
            Self::Socketmap => "postfix_lookup",
            Self::Policy => "postfix_policy",
            Self::Milter => "postfix_milter",
        }
    }

    /// Serves one connection until it ends.
    async fn serve(
        self,
        wire: &mut wire::Wire<impl crate::connection::Stream>,
        store: &impl store::Store,
    ) -> std::io::Result<()> {
        match self {
            Self::Sasl => sasl::serve(wire, store).await,
            Self::Socketmap => socketmap::serve(wire, store).await,
            Self::Policy => policy::serve(wire, store).await,
            Self::Milter => Box::pin(milter::serve(wire, store)).await,
        }
    }
}
