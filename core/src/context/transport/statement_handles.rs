//! Handles for forwarded statements, which spare both instances the work that is the same in every
//! execution.
//!
//! The sender gives each [`StatementTemplate`] a handle, and sends the template to each peer once.
//! The recipient keeps the session and the plan that it has built from the template:
//!
//! ```text
//!   handle 7 = UPDATE … WHERE id = $1, settings; $1 = 5  ──►   plans, executes
//!   handle 7; $1 = 9                                     ──►   executes
//!   handle 7; $1 = 2                                     ──►   has restarted, or evicted it
//!                                                        ◄──   "unknown handle"
//!   handle 7 = UPDATE … WHERE id = $1, settings; $1 = 2  ──►   plans, executes
//! ```
//! Either side may forget a handle at any time, and a sender never reuses one. The repeated request
//! keeps its ID, so it is still [executed at most once](super::pending_requests). Only the encoding
//! omits a template: within a process, a request always has a pointer to it.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::{Arc, Weak};

use basalt_base::{CatalogVersion, InstanceId};
use basalt_expr::SessionValues;
use basalt_plan::Prepared;
use basalt_runtime::PeerAddr;
use basalt_runtime::sorted_map::SortedMap;
use basalt_session::SessionContext;
use basalt_session::settings::Settings;

use crate::foundations::message::{Execute, ForwardedStatement, StatementTemplate};

/// The size above which a template gets no handle, in bytes.
pub const TEMPLATE_BYTES_MAX: usize = 16 << 10;
/// The total size of the templates that have handles, in bytes.
pub const SENT_BYTES_MAX: usize = 1 << 20;
/// The total size of the templates that are remembered for all senders, in bytes.
pub const RECEIVED_BYTES_MAX: usize = 4 << 20;
/// The size that is charged for a template besides its strings, in bytes. It covers the session.
pub const OVERHEAD_BYTES: usize = 1 << 10;
/// The number of templates with one query ID, which are searched one after another.
pub const VARIANTS_MAX: usize = 16;

fn size_of_template(template: &StatementTemplate) -> usize {
    let settings = template.settings.iter().flat_map(|(name, value)| [name, value]);
    let strings = settings.chain(&template.search_path).chain([&template.sql]);
    let lists = size_of_val(&*template.parameter_types) + size_of_val(&*template.definitions);
    OVERHEAD_BYTES + lists + strings.map(String::len).sum::<usize>()
}

/// The templates to which this process has given handles.
pub struct SentTemplates {
    /// The templates by handle, oldest first.
    entries: SortedMap<u64, SentTemplate>,
    /// The handles of each query ID, newest first.
    by_query: SortedMap<i64, Vec<u64>>,
    next_handle: u64,
    bytes: usize,
}

struct SentTemplate {
    template: Arc<StatementTemplate>,
    query_id: i64,
    /// The instances to which the template has been sent.
    recipients: Vec<InstanceId>,
}

impl SentTemplates {
    /// Creates an empty table. `first` must be random, so that a restart does not reuse handles.
    pub fn new(first: u64) -> SentTemplates {
        let (entries, by_query) = Default::default();
        SentTemplates { entries, by_query, next_handle: first >> 1, bytes: 0 }
    }

    /// Returns the handle and the template with the given `query_id` for which `is_match` holds.
    pub fn find(
        &self,
        query_id: i64,
        is_match: impl Fn(&StatementTemplate) -> bool,
    ) -> Option<(u64, Arc<StatementTemplate>)> {
        for handle in self.by_query.get(&query_id)? {
            let template = &self.entries.get(handle).expect("the handle is in use").template;
            if is_match(template) {
                return Some((*handle, template.clone()));
            }
        }
        None
    }

    /// Returns a new handle for `template`, or `None` if it is too large. May evict older handles.
    pub fn insert(&mut self, query_id: i64, template: Arc<StatementTemplate>) -> Option<u64> {
        let bytes = size_of_template(&template);
        if bytes > TEMPLATE_BYTES_MAX {
            return None;
        }
        if let Some(handle) = self.by_query.get(&query_id).and_then(|all| all.get(VARIANTS_MAX - 1))
        {
            self.remove(*handle);
        }
        while self.bytes + bytes > SENT_BYTES_MAX {
            let oldest = *self.entries.keys().next().expect("the bytes belong to entries");
            self.remove(oldest);
        }
        self.next_handle += 1;
        self.bytes += bytes;
        self.by_query.get_or_insert_with(query_id, Vec::new).insert(0, self.next_handle);
        let entry = SentTemplate { template, query_id, recipients: Vec::new() };
        self.entries.insert(self.next_handle, entry);
        Some(self.next_handle)
    }

    /// Returns the number of templates that have handles.
    #[cfg(feature = "testing")]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    fn remove(&mut self, handle: u64) {
        let entry = self.entries.remove(&handle).expect("the handle is in use");
        self.bytes -= size_of_template(&entry.template);
        let variants = self.by_query.get_mut(&entry.query_id).expect("every entry is indexed");
        variants.retain(|other| *other != handle);
        if variants.is_empty() {
            self.by_query.remove(&entry.query_id);
        }
    }

    /// Records that `request` is being sent to the instance `to`. Returns whether all of its
    /// templates have been sent there before.
    pub fn record_sent(&mut self, to: InstanceId, request: &Execute) -> bool {
        let mut are_known = true;
        for statement in request.statements.iter() {
            let entry = statement.handle.and_then(|handle| self.entries.get_mut(&handle));
            let Some(SentTemplate { recipients, .. }) = entry else {
                are_known = false;
                continue;
            };
            if let Err(position) = recipients.binary_search(&to) {
                recipients.insert(position, to);
                are_known = false;
            }
        }
        are_known
    }
}

/// The templates that other instances have sent, by handle.
#[derive(Default)]
pub struct ReceivedTemplates {
    entries: BTreeMap<u64, ReceivedTemplate>,
    /// The keys of `entries`, oldest first.
    order: VecDeque<u64>,
    bytes: usize,
}

struct ReceivedTemplate {
    sender: PeerAddr,
    template: Arc<StatementTemplate>,
    resolved: Option<ResolvedTemplate>,
}

/// The session and the plan that a template has in one version of the catalog.
pub struct ResolvedTemplate {
    pub catalog_version: CatalogVersion,
    pub is_superuser: bool,
    pub values: SessionValues,
    pub search_path: Arc<[String]>,
    pub settings: Settings,
    /// The plan, for as long as the plan cache keeps it.
    pub plan: Weak<Prepared>,
    /// The *guest session* of the latest execution, if that cannot have changed it. The next
    /// execution uses it again once it is idle.
    pub guest: Option<Rc<SessionContext>>,
}

impl ReceivedTemplates {
    /// Remembers the templates of a `request` from `sender`, and adds those of which it has only
    /// the handle. Returns `false` if such a handle is unknown. A template that is already known
    /// keeps its session and plan.
    pub fn complete(&mut self, sender: &PeerAddr, request: &mut Arc<Execute>) -> bool {
        for position in 0..request.statements.len() {
            let ForwardedStatement { handle, template } = &request.statements[position];
            let known = handle.and_then(|handle| self.entries.get(&handle));
            match (known, template) {
                (Some(known), Some(template)) if Arc::ptr_eq(&known.template, template) => {}
                (_, None) if basalt_runtime::buggify!("requests: a handle is forgotten") => {
                    return false;
                }
                (Some(known), _) if known.sender == *sender => {
                    let statements = &mut Arc::make_mut(request).statements;
                    statements[position].template = Some(known.template.clone());
                }
                (_, Some(template)) => {
                    if let Some(handle) = handle {
                        self.insert(sender, *handle, template);
                    }
                }
                (_, None) => return false,
            }
        }
        true
    }

    /// Returns the number of remembered templates.
    #[cfg(feature = "testing")]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    fn insert(&mut self, sender: &PeerAddr, handle: u64, template: &Arc<StatementTemplate>) {
        let bytes = size_of_template(template);
        if bytes > TEMPLATE_BYTES_MAX {
            return;
        }
        let (sender, template) = (sender.clone(), template.clone());
        self.bytes += bytes;
        match self.entries.insert(handle, ReceivedTemplate { sender, template, resolved: None }) {
            Some(old) => self.bytes -= size_of_template(&old.template),
            None => self.order.push_back(handle),
        }
        while self.bytes > RECEIVED_BYTES_MAX {
            let oldest = self.order.pop_front().and_then(|oldest| self.entries.remove(&oldest));
            self.bytes -= size_of_template(&oldest.expect("the bytes belong to entries").template);
        }
    }

    /// Returns the place for the session and plan of `statement`, if its template is remembered.
    pub fn resolved(
        &mut self,
        statement: &ForwardedStatement,
    ) -> Option<&mut Option<ResolvedTemplate>> {
        let known = self.entries.get_mut(&statement.handle?)?;
        Arc::ptr_eq(&known.template, statement.template.as_ref()?).then_some(&mut known.resolved)
    }
}
