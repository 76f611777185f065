//! The procedures of `tests/bench/plugin.py`, which work on the tables of `pgbench`.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use basalt_plugin::http::Response;
use basalt_plugin::prelude::*;

#[derive(Row)]
struct Account {
    aid: i64,
    abalance: i64,
}

#[derive(Row)]
struct Teller {
    tid: i64,
    tbalance: i64,
}

#[derive(Row)]
struct Branch {
    bid: i64,
    bbalance: i64,
}

#[derive(Clone, Copy)]
struct Tables {
    accounts: Table<i64, Account>,
    tellers: Table<i64, Teller>,
    branches: Table<i64, Branch>,
}

/// The tables, which are opened on first use because only the benchmark creates them.
struct Benchmark {
    context: PicoContext,
    tables: OnceCell<Tables>,
    random: Cell<u64>,
}

impl Benchmark {
    fn tables(&self) -> Result<Tables, Error> {
        if let Some(tables) = self.tables.get() {
            return Ok(*tables);
        }
        let tables = Tables {
            accounts: self.context.table("pgbench_accounts")?,
            tellers: self.context.table("pgbench_tellers")?,
            branches: self.context.table("pgbench_branches")?,
        };
        Ok(*self.tables.get_or_init(|| tables))
    }

    /// Reads `reads` random accounts among the first `count`, and returns how many it has found.
    fn read(
        &self,
        access: &impl basalt_plugin::Access,
        reads: u64,
        count: u64,
    ) -> Result<u64, Error> {
        let (accounts, mut found) = (self.tables()?.accounts, 0);
        for _ in 0..reads {
            self.random
                .update(|state| state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
            found += u64::from(
                accounts.get(access, ((self.random.get() >> 24) % count) as i64 + 1)?.is_some(),
            );
        }
        Ok(found)
    }
}

pub fn register(context: &PicoContext) -> Result<(), Error> {
    let shared = Rc::new(Benchmark {
        context: context.clone(),
        tables: OnceCell::new(),
        random: Cell::new(1),
    });
    let benchmark = shared.clone();
    context.procedure("read_accounts", move |t, (reads, count)| {
        Ok(benchmark.read(t, reads, count)?)
    })?;
    let benchmark = shared.clone();
    context.http().get("/testbed/read_accounts", move |request| {
        Response::json(benchmark.read(
            request,
            request.param("reads")?,
            request.param("accounts")?,
        )?)
    })?;
    context.procedure("tpcb", move |t, (aid, tid, bid, delta): (i64, i64, i64, i64)| {
        let Tables { accounts, tellers, branches } = shared.tables()?;
        let abalance = accounts.get(t, aid)?.ok_or("no account")?.abalance + delta;
        accounts.update(t, &Account { aid, abalance })?;
        let tbalance = tellers.get(t, tid)?.ok_or("no teller")?.tbalance + delta;
        tellers.update(t, &Teller { tid, tbalance })?;
        let bbalance = branches.get(t, bid)?.ok_or("no branch")?.bbalance + delta;
        branches.update(t, &Branch { bid, bbalance })?;
        let history = t.query(
            "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (?, ?, ?, ?, ?)",
        );
        history.bind(tid).bind(bid).bind(aid).bind(delta).bind(t.now()).execute()?;
        Ok(abalance)
    })
}
