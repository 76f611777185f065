//! A plugin that uses every part of the SDK, with some deliberate mistakes.

mod benchmark;
mod line_protocol;

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_plugin::http::Response;
use basalt_plugin::prelude::*;
use basalt_plugin::transport::rpc::{self, RequestBuilder, RequestTarget, RouteBuilder};
use basalt_plugin::{background, fiber, internal, worker};
use basalt_shors::transport::{self, http as shors};
use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize)]
struct Config {
    label: String,
    fails_to_start: bool,
    is_healthy: bool,
    /// The callback or handler that panics, if any.
    panics_in: String,
}

impl Config {
    fn enter(&self, place: &str) {
        assert_ne!(self.panics_in, place, "deliberate");
    }
}

#[derive(Row, Serialize, Deserialize)]
struct Item {
    id: i64,
    value: i64,
    note: Option<String>,
}

#[derive(Default)]
struct Testbed {
    config: Rc<RefCell<Config>>,
    leader_changes: Rc<Cell<u64>>,
}

fn add(items: Table<i64, Item>, t: &Transaction, id: i64, step: i64) -> Result<i64, Error> {
    let item =
        Item { id, value: items.get(t, id)?.map_or(0, |item| item.value) + step, note: None };
    if !items.update(t, &item)? {
        items.insert(t, &item)?;
    }
    Ok(item.value)
}

/// Runs one of the small tests that `CALL testbed.act` names.
fn act(context: &PicoContext, action: &str) -> CallbackResult<String> {
    Ok(match action {
        "panic" => {
            sql::query("INSERT INTO item VALUES (-1, 0)").execute()?;
            panic!("deliberate");
        }
        "sleep" => {
            fiber::sleep(Duration::from_secs(3_600));
            String::new()
        }
        "stubborn" => {
            while !IS_RELEASED.get() {
                let _ = std::panic::catch_unwind(|| fiber::sleep(Duration::from_secs(3_600)));
                WAS_CANCELED.set(true);
            }
            String::new()
        }
        "release" => {
            IS_RELEASED.set(WAS_CANCELED.get());
            IS_RELEASED.get().to_string()
        }
        "rpc" => RequestBuilder::new(RequestTarget::Any)
            .pico_context(context)
            .path("/add")
            .send()
            .map(|_| String::new())?,
        "ambient" => {
            let order: Vec<u8> = (0..20).collect::<HashSet<u8>>().into_iter().collect();
            format!("{order:?} {:?}", std::time::SystemTime::now())
        }
        "address" => format!("{:p}", &raw const ANCHOR),
        "optional" => {
            let is_missing = |id: Option<i64>| sql::query("SELECT ? IS NULL").bind(id).fetch();
            let results: [Vec<(bool,)>; 2] = [is_missing(None)?, is_missing(Some(1))?];
            format!("{results:?}")
        }
        "version" => {
            tarantool::say_info!("the interface has version {}", internal::rpc_version());
            (internal::picodata_version() == internal::server_version()?).to_string()
        }
        "worker" => worker::run(|| "worked".to_owned())?,
        "instance" => internal::instance_info()?.name().to_owned(),
        sql => sql::query(sql).fetch::<Vec<String>>()?.concat().join(" "),
    })
}

thread_local! {
    /// Whether the action `stubborn` has ignored a cancellation.
    static WAS_CANCELED: Cell<bool> = const { Cell::new(false) };
    /// Whether that action may return.
    static IS_RELEASED: Cell<bool> = const { Cell::new(false) };
}

/// A static whose address differs between the copies of the library.
static ANCHOR: u8 = 0;

impl Testbed {
    fn register_routes(
        &self,
        context: &PicoContext,
        items: Table<i64, Item>,
    ) -> CallbackResult<()> {
        RouteBuilder::from(context).path("/add").register(move |request, _| {
            let (id, step) = request.decode_rmp()?;
            rpc::Response::encode_rmp(&sql::transaction(|t| add(items, t, id, step))?)
        })?;
        let own = context.clone();
        context.http().post("/testbed/items/:id", move |request| {
            let (id, step): (i64, i64) = (request.param("id")?, request.param("step")?);
            let call = RequestBuilder::new(RequestTarget::BucketId(items.bucket_id(id)?, true));
            let response = call
                .pico_context(&own)
                .path("/add")
                .input(rpc::Request::encode_rmp(&(id, step))?)
                .send()?;
            Response::json(response.decode_rmp::<i64>()?)
        })?;
        let config = self.config.clone();
        context.http().get("/testbed/label", move |_| {
            config.borrow().enter("route");
            Ok(Response::text(&*config.borrow().label))
        })?;
        context.http().get("/testbed/items/:id", move |request| {
            Response::json(items.get(request, request.param("id")?)?)
        })?;
        context.http().post("/testbed/call", |_| {
            Ok(match sql::query("CALL public.two_steps()").execute() {
                Ok(_) => Response::text("ok"),
                Err(error) => Response::text(format!("error {}", error.sqlstate())),
            })
        })?;
        context.http().get("/testbed/slow", |_| {
            fiber::sleep(Duration::from_secs(3));
            Ok(Response::text(""))
        })?;
        context
            .http()
            .get("/testbed/whoami", |request| Ok(Response::text(request.authenticate()?)))?;
        context.http().get("/testbed/fetch", |request| {
            let client = basalt_fibreq::ClientBuilder::new().build();
            let call = client
                .get(request.param::<String>("url")?)?
                .request_timeout(Duration::from_secs(1));
            Ok(Response::text(
                call.send()
                    .and_then(|response| response.text())
                    .unwrap_or_else(|error| error.to_string()),
            ))
        })?;
        let echo =
            shors::route::Builder::new().with_method("POST").with_path("/testbed/echo").build(
                |_: &mut transport::Context,
                 request: shors::Request|
                 -> Result<Item, Box<dyn std::error::Error>> {
                    Ok(request.parse()?)
                },
            );
        shors::server::Server::new().register(Box::new(echo));
        Ok(())
    }

    /// Starts a job that passes ticks to another one, and one that counts in the row 0.
    fn register_jobs(&self, context: &PicoContext, items: Table<i64, Item>) -> CallbackResult<()> {
        let (channel, ticks) = (fiber::Channel::new(1), Rc::new(fiber::Mutex::new(0_u64)));
        let (sender, counted, changes) =
            (channel.clone(), ticks.clone(), self.leader_changes.clone());
        context.register_job(move |token| {
            while token.wait_timeout(Duration::from_millis(200)).is_err() && sender.send(()).is_ok()
            {
            }
            sender.close();
        })?;
        let service = context.make_service_id();
        background::register_tagged_job(&service, |_| unreachable!("it is canceled"), "unused")?;
        let canceled = background::cancel_jobs_by_tag(&service, "unused", Duration::ZERO)?;
        assert_eq!((canceled.n_total, canceled.n_timeouts), (1, 0));
        background::register_job(&service, move |_| {
            while channel.recv().is_some() {
                *counted.lock() += 1;
            }
        })?;
        let config = self.config.clone();
        context.leader_job("count", Duration::from_millis(500), move |t| {
            config.borrow().enter("job");
            if items.is_local(0)? {
                add(items, t, 0, 1)?;
            }
            Ok(())
        })?;
        let config = self.config.clone();
        let metrics = move || {
            config.borrow().enter("metrics");
            format!("testbed_ticks {}\ntestbed_leader_changes {}\n", *ticks.lock(), changes.get())
        };
        Ok(context.register_metrics_callback(metrics)?)
    }
}

impl Service for Testbed {
    type Config = Config;

    fn on_start(&mut self, context: &PicoContext, config: Config) -> CallbackResult<()> {
        config.enter("start");
        if config.fails_to_start {
            return Err("told to fail".into());
        }
        self.config.replace(config);
        let (items, own) = (context.table("item")?, context.clone());
        context.procedure("add", move |t, (id, step)| Ok(add(items, t, id, step)?))?;
        context.procedure("act", move |_, action: String| act(&own, &action))?;
        benchmark::register(context)?;
        line_protocol::serve(context, items)?;
        self.register_routes(context, items)?;
        self.register_jobs(context, items)
    }

    fn on_stop(&mut self, _: &PicoContext) -> CallbackResult<()> {
        self.config.borrow().enter("stop");
        Ok(())
    }

    fn on_config_change(&mut self, _: &PicoContext, new: Config, _: Config) -> CallbackResult<()> {
        new.enter("config");
        self.config.replace(new);
        Ok(())
    }

    fn on_replicaset_leader_change(&mut self, _: &PicoContext) -> CallbackResult<()> {
        self.leader_changes.update(|count| count + 1);
        Ok(())
    }

    fn on_health_check(&self, _: &PicoContext) -> CallbackResult<()> {
        self.config.borrow().enter("health");
        if self.config.borrow().is_healthy { Ok(()) } else { Err("told to be unhealthy".into()) }
    }
}

#[service_registrar]
fn register(registry: &mut ServiceRegistry) {
    registry.add("main", "0.1.0", Testbed::default);
    registry.add_config_validator::<Testbed>("main", "0.1.0", |config| {
        config.enter("validator");
        match config.label.is_empty() {
            true => Err("the label must not be empty".into()),
            false => Ok(()),
        }
    });
}
