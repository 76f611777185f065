//! Prepaid charging, as an example of a plugin.
//!
//! A client reserves the price of a service with `CALL billing.reserve`, and confirms it with
//! `CALL billing.settle`. A job refunds the reservations that are never settled.
//!
//! The library implements versions 0.1.0 and 0.2.0, so that one build can test the upgrade.

mod ledger;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_plugin::background::CancellationToken;
use basalt_plugin::http::Response;
use basalt_plugin::prelude::*;
use serde::Deserialize;

use ledger::Ledger;

#[derive(Clone, Copy, Default, Deserialize)]
struct Config {
    hold_ms: u64,
    expiry_interval_ms: u64,
}

#[derive(Default)]
struct Charging {
    config: Rc<Cell<Config>>,
}

impl Service for Charging {
    type Config = Config;

    fn on_start(&mut self, context: &PicoContext, config: Config) -> CallbackResult<()> {
        self.config.set(config);
        let ledger = Ledger::open(context)?;

        let config = self.config.clone();
        context.procedure("reserve", move |t, (id, request, units)| {
            ledger.reserve(t, id, request, units, Duration::from_millis(config.get().hold_ms))
        })?;
        context.procedure("settle", move |t, (id, request)| ledger.settle(t, id, request))?;

        context.http().get("/billing/accounts/:id", move |request| {
            request.authenticate()?;
            Response::json(ledger.account(request, request.param("id")?)?)
        })?;

        let (config, own) = (self.config.clone(), context.clone());
        context.register_job(move |token| {
            while token
                .wait_timeout(Duration::from_millis(config.get().expiry_interval_ms))
                .is_err()
            {
                if own.is_master() {
                    // After an error, the next round finds the same holds.
                    let _ = expire_holds(ledger, &token);
                }
            }
        })?;
        Ok(())
    }

    fn on_config_change(&mut self, _: &PicoContext, new: Config, _: Config) -> CallbackResult<()> {
        self.config.set(new);
        Ok(())
    }
}

/// Removes the expired holds of this replica set. The search is not part of the transactions, so it
/// cannot make them conflict with new holds.
fn expire_holds(ledger: Ledger, token: &CancellationToken) -> Result<(), Error> {
    while let keys @ [_, ..] = &ledger.expired()?[..]
        && !token.is_cancelled()
    {
        sql::transaction(|t| ledger.expire(t, keys))?;
    }
    Ok(())
}

#[service_registrar]
fn register(registry: &mut ServiceRegistry) {
    for version in ["0.1.0", env!("CARGO_PKG_VERSION")] {
        registry.add("charging", version, Charging::default);
        registry.add_config_validator::<Charging>("charging", version, |config| {
            match config.expiry_interval_ms {
                0 => Err("expiry_interval_ms must be positive".into()),
                _ => Ok(()),
            }
        });
    }
}
