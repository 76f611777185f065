//! Evaluation of `jsonpath` against `jsonb`: `jsonb_path_query`, `@?`, `@@` and related functions.
//!
//! The semantics follow PostgreSQL's `jsonpath_exec.c`. In lax mode, arrays are unwrapped
//! automatically, and a structural error (an accessor that does not apply to the item) yields no
//! items. In strict mode it is an error. An error inside a predicate makes the predicate unknown.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::garbage::List;
use basalt_fiber::preemption::Charging;
use basalt_types::array::check_element_count;
use basalt_types::json::path::{
    self, Arithmetic, Comparison, Item, LAST_LEVEL, Method, Node, Path, Pattern, Step,
};
use basalt_types::json::{Json, parse_canonical};
use basalt_types::{Datum, Numeric, SqlType};

use super::super::{check_length, invalid_parameter, text};
use super::path_datetime::DateTime;
use super::{BOOL, JSONB, JSONBS};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::regex::Flags;

/// The steps for applying one node of a path to one value.
const NODE_STEPS: u64 = 10;

const PATH: SqlType = SqlType::Jsonpath;

/// Declares the operator functions, and three overloads of each named function, because `vars` and
/// `silent` are optional.
macro_rules! rows {
    ($($name:literal: $result:expr, $body:expr, [$two:literal, $three:literal, $four:literal]
        $($stable:ident)?;)*) => {
        &[
            row(4010, "jsonb_path_exists_opr", &[JSONB, PATH], BOOL, |a, c| exists(a, OPERATOR, c)),
            row(4011, "jsonb_path_match_opr", &[JSONB, PATH], BOOL, |a, c| is_match(a, OPERATOR, c)),
            $(
                row($two, $name, &[JSONB, PATH], $result, |a, c| $body(a, Mode::of(a, $name), c))$(.$stable())?,
                row($three, $name, &[JSONB, PATH, JSONB], $result, |a, c| $body(a, Mode::of(a, $name), c))$(.$stable())?,
                row($four, $name, &[JSONB, PATH, JSONB, BOOL], $result, |a, c| {
                    $body(a, Mode::of(a, $name), c)
                })$(.$stable())?,
            )*
        ]
    };
}

pub(super) static ROWS: &[Function] = rows! {
    "jsonb_path_exists": BOOL, exists, [16_210, 16_211, 4005];
    "jsonb_path_query": JSONBS, query, [16_212, 16_213, 4006];
    "jsonb_path_query_array": JSONB, query_array, [16_214, 16_215, 4007];
    "jsonb_path_query_first": JSONB, query_first, [16_216, 16_217, 4008];
    "jsonb_path_match": BOOL, is_match, [16_218, 16_219, 4009];
    "jsonb_path_exists_tz": BOOL, exists, [16_220, 16_221, 1177] stable;
    "jsonb_path_query_tz": JSONBS, query, [16_222, 16_223, 1179] stable;
    "jsonb_path_query_array_tz": JSONB, query_array, [16_224, 16_225, 1180] stable;
    "jsonb_path_query_first_tz": JSONB, query_first, [16_226, 16_227, 2023] stable;
    "jsonb_path_match_tz": BOOL, is_match, [16_228, 16_229, 2030] stable;
};

/// The differences between the functions and operators that evaluate a path.
#[derive(Clone, Copy)]
struct Mode {
    /// Whether data exceptions are suppressed.
    is_silent: bool,
    /// Whether dates and times may be converted with the session's time zone.
    uses_zone: bool,
    /// Whether a variable can be a date or time. See [`DATETIME_VARIABLE`].
    has_typed_variables: bool,
}

const OPERATOR: Mode = Mode { is_silent: true, uses_zone: false, has_typed_variables: false };

/// The prefix of the name of a variable that `PASSING` has given a date or time, which JSON cannot
/// tell from a string.
pub const DATETIME_VARIABLE: char = '\u{2}';

impl Mode {
    /// Returns the mode of a call of the function `name` with `args`.
    fn of(args: &[Datum], name: &str) -> Mode {
        Mode {
            is_silent: args.get(3) == Some(&Datum::Bool(true)),
            uses_zone: name.ends_with("_tz"),
            has_typed_variables: false,
        }
    }
}

/// An SQL/JSON item.
#[derive(Clone)]
enum Value<'v> {
    Borrowed(&'v Json),
    Owned(Json),
    DateTime(DateTime),
}

impl Value<'_> {
    /// Returns the item unless it is a date or time.
    fn json(&self) -> Option<&Json> {
        match self {
            Value::Borrowed(json) => Some(json),
            Value::Owned(json) => Some(json),
            Value::DateTime(_) => None,
        }
    }

    fn string(&self) -> Option<&str> {
        if let Json::String(text) = self.json()? { Some(text) } else { None }
    }

    /// Returns the result of `.type()`.
    fn kind(&self) -> Cow<'_, str> {
        match self {
            Value::Borrowed(json) => json.kind().into(),
            Value::Owned(json) => json.kind().into(),
            Value::DateTime(value) => value.ty.sql_name(),
        }
    }

    fn borrowed(&self) -> Value<'_> {
        self.json().map_or_else(|| self.clone(), Value::Borrowed)
    }

    fn into_owned(self) -> Value<'static> {
        match self {
            Value::DateTime(value) => Value::DateTime(value),
            other => Value::Owned(other.into_json()),
        }
    }

    fn into_json(self) -> Json {
        match self {
            Value::Borrowed(json) => json.clone(),
            Value::Owned(json) => json,
            Value::DateTime(value) => Json::String(value.text()),
        }
    }
}

/// The `id` that `.keyvalue()` reports for each object. The document itself has 0.
#[derive(Default)]
struct ObjectIds {
    /// The IDs of the objects in the arguments, by address.
    given: OnceCell<BTreeMap<*const Json, usize>>,
    /// The number of IDs that computed objects have taken.
    computed: Cell<usize>,
}

impl ObjectIds {
    fn of(&self, object: &Json, root: &Json, vars: &Json) -> usize {
        let given = self.given.get_or_init(|| {
            let (mut ids, mut pending) = (BTreeMap::new(), vec![vars, root]);
            while let Some(value) = pending.pop() {
                match value {
                    Json::Array(elements) => pending.extend(elements.iter().rev().charging(10)),
                    Json::Object(fields) => {
                        ids.insert(std::ptr::from_ref(value), ids.len());
                        pending.extend(fields.iter().rev().charging(10).map(|(_, value)| value));
                    }
                    _ => {}
                }
            }
            ids
        });
        let next = || given.len() + self.computed.replace(self.computed.get() + 1);
        given.get(&std::ptr::from_ref(object)).copied().unwrap_or_else(next)
    }
}

type Items<'v> = Vec<Value<'v>>;
/// The destination of result items. `None` means that the caller only needs to know whether any
/// item exists.
type ItemSink<'f, 'v> = Option<&'f mut Items<'v>>;

/// Parses the JSON document, the jsonpath and the optional variables from `args`, and returns the
/// result of calling `body` with an evaluator for the document and the parsed path. Returns `None`
/// if `mode` is silent and `body` fails with a suppressible data exception.
fn with_path<T>(
    args: &[Datum],
    mode: Mode,
    context: &EvalContext,
    body: impl FnOnce(PathEvaluator<'_>, &Path) -> SqlResult<T>,
) -> SqlResult<Option<T>> {
    let root = parse_canonical(text(args, 0)?)?;
    let path = path::parse(text(args, 1)?)?;
    let vars = if args.len() > 2 {
        parse_canonical(text(args, 2)?)?
    } else {
        Json::Object(List::default())
    };
    if !matches!(vars, Json::Object(_)) {
        let detail = "Jsonpath parameters should be encoded as key-value pairs of \"vars\" object.";
        return Err(invalid_parameter("\"vars\" argument is not an object").with_detail(detail));
    }
    let is_lax = !path.is_strict;
    let evaluator = PathEvaluator {
        root: &root,
        current: &Value::Borrowed(&root),
        object_ids: &ObjectIds::default(),
        copied_bytes: &Cell::new(0),
        uses_zone: mode.uses_zone,
        has_typed_variables: mode.has_typed_variables,
        vars: &vars,
        array_length: 0,
        is_lax,
        ignores_structural_errors: is_lax,
        context,
    };
    let result = body(evaluator, &path);
    if mode.is_silent { suppress_data_errors(result) } else { result.map(Some) }
}

/// Maps a data exception (class 22) to `None` and passes other errors on. An invalid regular
/// expression is never suppressed.
pub(super) fn suppress_data_errors<T>(result: SqlResult<T>) -> SqlResult<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.state == SqlState::InvalidRegularExpression => Err(error),
        Err(error) if error.state.code().starts_with("22") => Ok(None),
        Err(error) => Err(error),
    }
}

fn query_items(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<List<Json>> {
    let results = with_path(args, mode, context, |evaluator, path| {
        let mut items = Vec::new();
        let outcome = evaluator.eval_node(&path.root, Some(&mut items));
        // A suppressed error ends the search, but keeps the items that were found before it.
        if mode.is_silent {
            suppress_data_errors(outcome)?;
        } else {
            outcome?;
        }
        Ok(items.into_iter().charging(30).map(Value::into_json).collect())
    });
    Ok(results?.unwrap_or_default())
}

/// The mode of the SQL/JSON query functions, which handle errors themselves. The binder calls their
/// stable versions for a path that may have dates or times.
const STANDARD: Mode = Mode { is_silent: false, uses_zone: true, has_typed_variables: true };

/// Returns the items that a path finds. `args` are the document, the path and its variables.
pub(super) fn find_items(args: &[Datum], context: &EvalContext) -> SqlResult<List<Json>> {
    query_items(args, STANDARD, context)
}

/// Like [`find_items`], but returns a date or time as the output of its SQL type in this session.
pub(super) fn find_sql_items(args: &[Datum], context: &EvalContext) -> SqlResult<List<Json>> {
    let results = with_path(args, STANDARD, context, |evaluator, path| {
        let mut items = Vec::new();
        evaluator.eval_node(&path.root, Some(&mut items))?;
        if let [Value::DateTime(value)] = &items[..] {
            return Ok(List::from(vec![Json::String(value.output(context)?)]));
        }
        Ok(items.into_iter().charging(30).map(Value::into_json).collect())
    });
    Ok(results?.unwrap_or_default())
}

/// Returns whether [`find_items`] would find an item.
pub(super) fn item_exists(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    exists(args, STANDARD, context)
}

fn to_datum(value: &Json) -> Datum {
    Datum::text(value.to_string())
}

fn query(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<Datum> {
    Ok(Datum::Array(query_items(args, mode, context)?.iter().charging(50).map(to_datum).collect()))
}

fn query_array(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<Datum> {
    Ok(to_datum(&Json::Array(query_items(args, mode, context)?)))
}

fn query_first(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<Datum> {
    Ok(query_items(args, mode, context)?.first().map_or(Datum::Null, to_datum))
}

fn exists(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<Datum> {
    let exists = with_path(args, mode, context, |evaluator, path| evaluator.exists(&path.root))?;
    Ok(exists.map_or(Datum::Null, Datum::Bool))
}

fn is_match(args: &[Datum], mode: Mode, context: &EvalContext) -> SqlResult<Datum> {
    match query_items(args, mode, context)?.as_slice() {
        [Json::Bool(value)] => Ok(Datum::Bool(*value)),
        [Json::Null] => Ok(Datum::Null),
        _ if mode.is_silent => Ok(Datum::Null),
        _ => Err(singleton_required("single boolean result is expected")),
    }
}

/// Returns the 22038 error for a result that must be a single item.
fn singleton_required(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SingletonSqlJsonItemRequired, message)
}

fn number(value: &Value<'_>) -> SqlResult<Option<Numeric>> {
    match value.json() {
        Some(Json::Number(digits)) => Numeric::parse(digits).map(Some),
        _ => Ok(None),
    }
}

fn number_item(number: &Numeric) -> Value<'static> {
    Value::Owned(Json::Number(number.to_string()))
}

/// Returns the elements if `value` is an array. An array or object to which a step is applied is
/// always borrowed.
fn elements_of<'v>(value: &Value<'v>) -> Option<&'v [Json]> {
    match value {
        Value::Borrowed(Json::Array(elements)) => Some(elements),
        _ => None,
    }
}

fn fields_of<'v>(value: &Value<'v>) -> Option<&'v [(String, Json)]> {
    match value {
        Value::Borrowed(Json::Object(fields)) => Some(fields),
        _ => None,
    }
}

/// The context in which a jsonpath expression is evaluated: the root document, the current item,
/// the variables and the lax or strict mode.
#[derive(Clone, Copy)]
struct PathEvaluator<'v> {
    root: &'v Json,
    /// The current item, `@`.
    current: &'v Value<'v>,
    object_ids: &'v ObjectIds,
    /// The length of the text of the values that `.keyvalue()` has copied.
    copied_bytes: &'v Cell<usize>,
    /// See [`Mode::uses_zone`].
    uses_zone: bool,
    /// See [`Mode::has_typed_variables`].
    has_typed_variables: bool,
    vars: &'v Json,
    /// The length of the array being subscripted, from which the jsonpath keyword `last` is
    /// computed.
    array_length: usize,
    is_lax: bool,
    /// Whether an accessor that does not fit the document's structure, such as a missing key,
    /// yields no items instead of an error.
    ignores_structural_errors: bool,
    context: &'v EvalContext<'v>,
}

impl<'v> PathEvaluator<'v> {
    /// Returns whether `node` yields any item. A strict path is evaluated completely, because a
    /// later item may raise an error.
    fn exists(self, node: &'v Node) -> SqlResult<bool> {
        if self.is_lax {
            return self.eval_node(node, None);
        }
        let mut results = Vec::new();
        self.eval_node(node, Some(&mut results))?;
        Ok(!results.is_empty())
    }

    /// Evaluates `node`, appends its items to `results`, and returns whether there were any.
    fn eval_node(self, node: &'v Node, results: ItemSink<'_, 'v>) -> SqlResult<bool> {
        self.context.budget.charge(NODE_STEPS)?;
        let value = match &node.item {
            Item::Literal(value) => Value::Borrowed(value),
            Item::Variable(name) => self.variable(name)?,
            Item::Root => Value::Borrowed(self.root),
            Item::Current => self.current.borrowed(),
            Item::Last => number_item(&Numeric::from(self.array_length as i64 - 1)),
            Item::Arithmetic(op, left, right) => {
                let left = self.operand(left, "left", *op)?;
                let right = self.operand(right, "right", *op)?;
                number_item(&match op {
                    Arithmetic::Add => left.add(&right)?,
                    Arithmetic::Subtract => left.subtract(&right)?,
                    Arithmetic::Multiply => left.multiply(&right)?,
                    Arithmetic::Divide => left.divide(&right)?,
                    Arithmetic::Remainder => left.remainder(&right)?,
                })
            }
            Item::Signed { is_negative, of } => {
                return self.eval_unary_sign(*is_negative, of, &node.steps, results);
            }
            _ => Value::Owned(self.eval_predicate(node)?.map_or(Json::Null, Json::Bool)),
        };
        self.apply_steps(&node.steps, value, results)
    }

    fn variable(self, name: &str) -> SqlResult<Value<'v>> {
        let Json::Object(fields) = self.vars else {
            return Err(SqlError::internal("jsonpath vars is not an object"));
        };
        let is_datetime = |key: &str| key.strip_prefix(DATETIME_VARIABLE) == Some(name);
        if self.has_typed_variables
            && let Some((_, value)) = fields.iter().find(|(key, _)| is_datetime(key))
        {
            let Json::String(text) = value else { return Ok(Value::Borrowed(value)) };
            return DateTime::passed(text, self.context).map(Value::DateTime);
        }
        let field = fields.iter().find(|(key, _)| key == name);
        field.map(|(_, value)| Value::Borrowed(value)).ok_or_else(|| {
            let message = format!("could not find jsonpath variable \"{name}\"");
            SqlError::new(SqlState::UndefinedObject, message)
        })
    }

    /// Returns the items of `node`. In lax mode with `unwraps` set, arrays are replaced by their
    /// elements.
    fn operands(self, node: &'v Node, unwraps: bool) -> SqlResult<Items<'v>> {
        let mut results = Vec::new();
        self.eval_node(node, Some(&mut results))?;
        let is_array = |item: &Value<'_>| matches!(item.json(), Some(Json::Array(_)));
        if !unwraps || !self.is_lax || !results.iter().any(is_array) {
            return Ok(results);
        }
        let mut all = Vec::with_capacity(results.len());
        for item in results {
            match &item {
                Value::Borrowed(Json::Array(elements)) => {
                    all.extend(elements.iter().map(Value::Borrowed))
                }
                Value::Owned(Json::Array(elements)) => {
                    all.extend(elements.iter().cloned().map(Value::Owned))
                }
                _ => all.push(item),
            }
        }
        self.context.budget.charge(all.len() as u64)?;
        Ok(all)
    }

    fn operand(self, node: &'v Node, side: &str, op: Arithmetic) -> SqlResult<Numeric> {
        let operands = self.operands(node, true)?;
        let value = match operands.as_slice() {
            [one] => number(one)?,
            _ => None,
        };
        value.ok_or_else(|| {
            let sign = op.symbol();
            singleton_required(format!(
                "{side} operand of jsonpath operator {sign} is not a single numeric value"
            ))
        })
    }

    fn eval_unary_sign(
        self,
        is_negative: bool,
        of: &'v Node,
        steps: &'v [Step],
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let mut is_any = false;
        for operand in self.operands(of, true)? {
            let is_wanted = results.is_some() || !steps.is_empty();
            let Some(number) = number(&operand)? else {
                if !is_wanted {
                    continue;
                }
                let sign = if is_negative { "-" } else { "+" };
                let message =
                    format!("operand of unary jsonpath operator {sign} is not a numeric value");
                return Err(SqlError::new(SqlState::SqlJsonNumberNotFound, message));
            };
            let number = if is_negative { number.negate() } else { number };
            is_any |= self.apply_steps(steps, number_item(&number), results.as_deref_mut())?;
            if is_any && results.is_none() {
                break;
            }
        }
        Ok(is_any)
    }

    /// Applies the jsonpath `steps` to `value` and appends the resulting items to `results`, if
    /// given. Returns whether there was any item.
    fn apply_steps(
        self,
        steps: &'v [Step],
        value: Value<'v>,
        results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        if let Some((step, rest)) = steps.split_first() {
            return self.step(step, rest, value, self.is_lax, results);
        }
        if let Some(results) = results {
            check_element_count(results.len() + 1)?;
            results.push(value);
        }
        Ok(true)
    }

    /// Applies the jsonpath `steps` to each of `values` and appends the resulting items to
    /// `results`. Returns whether there was any item, stopping at the first one if `results` is
    /// `None`.
    fn apply_steps_to_each(
        self,
        steps: &'v [Step],
        values: impl Iterator<Item = &'v Json>,
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let mut is_any = false;
        for value in values {
            self.context.budget.charge(NODE_STEPS)?;
            is_any |= self.apply_steps(steps, Value::Borrowed(value), results.as_deref_mut())?;
            if is_any && results.is_none() {
                break;
            }
        }
        Ok(is_any)
    }

    /// Handles an accessor that does not fit the document's structure, such as a missing key.
    /// Returns false (no items) if such errors are ignored, and otherwise fails with `state` and
    /// `message`.
    fn structural_error(self, state: SqlState, message: impl Into<String>) -> SqlResult<bool> {
        if self.ignores_structural_errors { Ok(false) } else { Err(SqlError::new(state, message)) }
    }

    fn step(
        self,
        step: &'v Step,
        rest: &'v [Step],
        value: Value<'v>,
        unwraps: bool,
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        self.context.budget.charge(NODE_STEPS)?;
        let elements = elements_of(&value);
        let wants_elements = match step {
            Step::Key(_) | Step::AnyKey | Step::Filter(_) | Step::DateTime(_) => true,
            Step::Method(method) => !matches!(method, Method::Size | Method::Type),
            _ => false,
        };
        if let (true, true, Some(elements)) = (unwraps, wants_elements, elements) {
            let mut is_any = false;
            for element in elements {
                let element = Value::Borrowed(element);
                is_any |= self.step(step, rest, element, false, results.as_deref_mut())?;
                if is_any && results.is_none() {
                    break;
                }
            }
            return Ok(is_any);
        }
        match step {
            Step::Key(key) => match fields_of(&value) {
                Some(fields) => match fields.iter().find(|(known, _)| known == key) {
                    Some((_, value)) => self.apply_steps(rest, Value::Borrowed(value), results),
                    None => self.structural_error(
                        SqlState::SqlJsonMemberNotFound,
                        format!("JSON object does not contain key \"{key}\""),
                    ),
                },
                None => self.structural_error(
                    SqlState::SqlJsonMemberNotFound,
                    "jsonpath member accessor can only be applied to an object",
                ),
            },
            Step::AnyKey => match fields_of(&value) {
                Some(fields) => {
                    self.apply_steps_to_each(rest, fields.iter().map(|(_, value)| value), results)
                }
                None => self.structural_error(
                    SqlState::SqlJsonObjectNotFound,
                    "jsonpath wildcard member accessor can only be applied to an object",
                ),
            },
            Step::AnyElement => match elements {
                Some(elements) => self.apply_steps_to_each(rest, elements.iter(), results),
                None if self.is_lax => self.apply_steps(rest, value, results),
                None => self.structural_error(
                    SqlState::SqlJsonArrayNotFound,
                    "jsonpath wildcard array accessor can only be applied to an array",
                ),
            },
            Step::Elements(_) if elements.is_none() && !self.is_lax => self.structural_error(
                SqlState::SqlJsonArrayNotFound,
                "jsonpath array accessor can only be applied to an array",
            ),
            Step::Elements(subscripts) => self.elements(subscripts, rest, value, results),
            Step::Descend(first, last) => {
                let lenient = PathEvaluator { ignores_structural_errors: true, ..self };
                let matches_root = *first == 0
                    && lenient.apply_steps(rest, value.clone(), results.as_deref_mut())?;
                if matches_root && results.is_none() {
                    return Ok(true);
                }
                Ok(lenient.descend(*first, *last, 1, rest, value, results)? || matches_root)
            }
            Step::Filter(condition) => {
                let within = PathEvaluator { current: &value, ..self };
                if within.eval_predicate(condition)? == Some(true) {
                    self.apply_steps(rest, value, results)
                } else {
                    Ok(false)
                }
            }
            Step::Method(method) => self.method(*method, rest, value, results),
            Step::DateTime(template) => {
                self.apply_steps(rest, self.datetime(&value, template.as_deref())?, results)
            }
        }
    }

    fn datetime(self, value: &Value<'_>, template: Option<&str>) -> SqlResult<Value<'static>> {
        let Some(text) = value.string() else {
            let message = "jsonpath item method .datetime() can only be applied to a string";
            return Err(SqlError::new(SqlState::InvalidSqlJsonDatetimeArgument, message));
        };
        DateTime::parse(text, template, self.context).map(Value::DateTime)
    }

    /// Implements `.keyvalue()`: applies `rest` to a new object for each member of `value`.
    fn members(
        self,
        rest: &'v [Step],
        value: &Value<'v>,
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let Some(object @ Json::Object(fields)) = value.json() else {
            let message = "jsonpath item method .keyvalue() can only be applied to an object";
            return Err(SqlError::new(SqlState::SqlJsonObjectNotFound, message));
        };
        let (id, mut is_any) = (self.object_ids.of(object, self.root, self.vars), false);
        for (key, value) in fields {
            self.context.budget.charge(NODE_STEPS)?;
            // A short path can ask for any number of copies of a large value.
            self.copied_bytes.update(|bytes| bytes + key.len() + value.to_string().len());
            check_length(self.copied_bytes.get())?;
            let member = Json::Object(List::from(vec![
                ("id".to_owned(), Json::Number(id.to_string())),
                ("key".to_owned(), Json::String(key.clone())),
                ("value".to_owned(), value.clone()),
            ]));
            let mut found = Vec::new();
            let sink = results.is_some().then_some(&mut found);
            let outcome = self.apply_steps(rest, Value::Borrowed(&member), sink);
            // A silent query returns the items that precede an error.
            for item in found {
                let bytes = item.json().map_or(0, |json| json.to_string().len());
                check_length(self.copied_bytes.replace(self.copied_bytes.get() + bytes))?;
                self.apply_steps(&[], item.into_owned(), results.as_deref_mut())?;
            }
            is_any |= outcome?;
            if is_any && results.is_none() {
                break;
            }
        }
        Ok(is_any)
    }

    fn elements(
        self,
        subscripts: &'v [(Node, Option<Node>)],
        rest: &'v [Step],
        value: Value<'v>,
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let elements = elements_of(&value);
        // A non-array is treated as a one-element array.
        let array_length = elements.map_or(1, <[Json]>::len);
        let evaluator = PathEvaluator { array_length, ..self };
        let mut is_any = false;
        for (first, last) in subscripts {
            let first = evaluator.subscript(first)?;
            let last = last.as_ref().map_or(Ok(first), |last| evaluator.subscript(last))?;
            let is_within = 0 <= first && first <= last && last < array_length as i64;
            if !is_within && !self.ignores_structural_errors {
                let message = "jsonpath array subscript is out of bounds";
                return Err(SqlError::new(SqlState::InvalidSqlJsonSubscript, message));
            }
            for at in first.max(0)..=last.min(array_length as i64 - 1) {
                let element = match elements {
                    Some(elements) => Value::Borrowed(&elements[at as usize]),
                    None => value.clone(),
                };
                is_any |= evaluator.apply_steps(rest, element, results.as_deref_mut())?;
                if is_any && results.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(is_any)
    }

    fn subscript(self, node: &'v Node) -> SqlResult<i64> {
        let invalid = |message: &str| SqlError::new(SqlState::InvalidSqlJsonSubscript, message);
        let mut results = Vec::new();
        self.eval_node(node, Some(&mut results))?;
        let number = match results.as_slice() {
            [one] => number(one)?,
            _ => None,
        };
        let Some(number) = number else {
            return Err(invalid("jsonpath array subscript is not a single numeric value"));
        };
        let whole = number.truncate(0)?.to_i128().and_then(|whole| i32::try_from(whole).ok());
        whole
            .map(i64::from)
            .ok_or_else(|| invalid("jsonpath array subscript is out of integer range"))
    }

    /// Implements `.**`: applies `rest` to each descendant of `value` whose depth is within
    /// `first..=last`. The children of `value` are at depth `level`.
    fn descend(
        self,
        first: u32,
        last: u32,
        level: u32,
        rest: &'v [Step],
        value: Value<'v>,
        mut results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let parts: Vec<&'v Json> = match (elements_of(&value), fields_of(&value)) {
            _ if level > last => return Ok(false),
            (Some(elements), _) => elements.iter().collect(),
            (_, Some(fields)) => fields.iter().map(|(_, value)| value).collect(),
            _ => return Ok(false),
        };
        let mut is_any = false;
        for part in parts {
            self.context.budget.charge(NODE_STEPS)?;
            let is_wanted =
                level >= first || (first, last) == (LAST_LEVEL, LAST_LEVEL) && part.is_scalar();
            if is_wanted {
                is_any |= self.apply_steps(rest, Value::Borrowed(part), results.as_deref_mut())?;
            }
            if level < last && !(is_any && results.is_none()) {
                let part = Value::Borrowed(part);
                is_any |=
                    self.descend(first, last, level + 1, rest, part, results.as_deref_mut())?;
            }
            if is_any && results.is_none() {
                break;
            }
        }
        Ok(is_any)
    }

    fn method(
        self,
        method: Method,
        rest: &'v [Step],
        value: Value<'v>,
        results: ItemSink<'_, 'v>,
    ) -> SqlResult<bool> {
        let name = method.name();
        let wrong_type = |subject: &str| {
            let message =
                format!("jsonpath item method .{name}() can only be applied to {subject}");
            SqlError::new(SqlState::NonNumericSqlJsonItem, message)
        };
        let result = match method {
            Method::KeyValue => return self.members(rest, &value, results),
            Method::Type => Value::Owned(Json::String(value.kind().into_owned())),
            Method::Size => match elements_of(&value) {
                Some(elements) => number_item(&Numeric::from(elements.len() as i64)),
                None if self.is_lax => number_item(&Numeric::from(1)),
                None => {
                    let message = wrong_type("an array").message;
                    return self.structural_error(SqlState::SqlJsonArrayNotFound, message);
                }
            },
            Method::Double => double(value).map_err(|()| {
                let message = format!(
                    "string argument of jsonpath item method .{name}() is not a valid representation of a double precision number"
                );
                SqlError::new(SqlState::NonNumericSqlJsonItem, message)
            })?
            .ok_or_else(|| wrong_type("a string or numeric value"))?,
            Method::Abs | Method::Ceiling | Method::Floor => {
                let number = number(&value)?.ok_or_else(|| wrong_type("a numeric value"))?;
                number_item(&match method {
                    Method::Abs => number.abs(),
                    Method::Ceiling => number.ceil()?,
                    _ => number.floor()?,
                })
            }
        };
        self.apply_steps(rest, result, results)
    }

    /// Evaluates a predicate. Returns `None` for unknown.
    fn eval_predicate(self, node: &'v Node) -> SqlResult<Option<bool>> {
        self.context.budget.charge(NODE_STEPS)?;
        match &node.item {
            Item::And(left, right) => match self.eval_predicate(left)? {
                Some(false) => Ok(Some(false)),
                left => Ok(match self.eval_predicate(right)? {
                    Some(true) => left,
                    right => right,
                }),
            },
            Item::Or(left, right) => match self.eval_predicate(left)? {
                Some(true) => Ok(Some(true)),
                left => Ok(match self.eval_predicate(right)? {
                    Some(false) => left,
                    right => right,
                }),
            },
            Item::Not(condition) => Ok(self.eval_predicate(condition)?.map(|holds| !holds)),
            Item::IsUnknown(condition) => Ok(Some(self.eval_predicate(condition)?.is_none())),
            Item::Exists(node) => suppress_data_errors(self.exists(node)),
            Item::Compare(op, left, right) => {
                let right = suppress_data_errors(self.operands(right, true))?;
                let session = self.uses_zone.then_some(self.context);
                self.any_pair(left, right, |left, right| compare(*op, left, right, session))
            }
            Item::StartsWith(text, initial) => {
                let initial = suppress_data_errors(self.operands(initial, false))?;
                self.any_pair(text, initial, |text, initial| {
                    Ok(text
                        .string()
                        .zip(initial.string())
                        .map(|(text, start)| text.starts_with(start)))
                })
            }
            Item::Like(text, pattern) => {
                let regex = self.context.regex_cache.get(&pattern.text, flags_of(pattern))?;
                // The pattern is the same for all items, so the right operand is a placeholder.
                let right = Some(vec![Value::Owned(Json::Null)]);
                self.any_pair(text, right, |text, _| match text.string() {
                    Some(text) => regex.is_match(text, self.context.budget).map(Some),
                    _ => Ok(None),
                })
            }
            _ => Err(SqlError::internal("jsonpath item is not a predicate")),
        }
    }

    /// Returns whether `holds` is true for any pair of an item that `left` yields and an item of
    /// `right`. Returns `None` (unknown) if `right` is `None`, if `left` raises a data exception,
    /// or if a pair compares as unknown, unless another pair matches in lax mode.
    fn any_pair(
        self,
        left: &'v Node,
        right: Option<Items<'v>>,
        holds: impl Fn(&Value<'_>, &Value<'_>) -> SqlResult<Option<bool>>,
    ) -> SqlResult<Option<bool>> {
        let (Some(left), Some(right)) = (suppress_data_errors(self.operands(left, true))?, right)
        else {
            return Ok(None);
        };
        let (mut is_any, mut is_unknown) = (false, false);
        for left in &left {
            for right in &right {
                self.context.budget.charge(NODE_STEPS)?;
                match holds(left, right)? {
                    None if !self.is_lax => return Ok(None),
                    Some(true) if self.is_lax => return Ok(Some(true)),
                    None => is_unknown = true,
                    Some(holds) => is_any |= holds,
                }
            }
        }
        Ok(if is_unknown && !is_any { None } else { Some(is_any) })
    }
}

fn flags_of(pattern: &Pattern) -> Flags {
    Flags {
        case_insensitive: pattern.case_insensitive,
        excludes_newline: !pattern.dot_matches_newline && !pattern.is_literal,
        newline_anchors: pattern.is_multiline && !pattern.is_literal,
        literal: pattern.is_literal,
        ..Flags::default()
    }
}

/// Implements `.double()`. Returns a number unchanged, parses a string (`Err` unless it is a finite
/// number), and returns `None` for other types.
fn double(value: Value<'_>) -> Result<Option<Value<'_>>, ()> {
    let text = match value.json() {
        Some(Json::Number(_)) => return Ok(Some(value)),
        Some(Json::String(text)) => text,
        _ => return Ok(None),
    };
    let number = basalt_types::text_format::parse(SqlType::Float8, -1, text).map_err(|_| ())?;
    match number {
        Datum::Float8(number) if number.is_finite() => {
            Ok(Some(number_item(&Numeric::from_f64(number))))
        }
        _ => Err(()),
    }
}

/// Compares two scalars. Values of different types are incomparable (`None`), except that null is
/// unequal to every other value. `session` supplies a missing time zone.
fn compare(
    op: Comparison,
    left: &Value<'_>,
    right: &Value<'_>,
    session: Option<&EvalContext>,
) -> SqlResult<Option<bool>> {
    let order = match (left.json(), right.json()) {
        (Some(Json::Null), Some(Json::Null)) => Some(Ordering::Equal),
        (Some(Json::Null), _) | (_, Some(Json::Null)) => return Ok(Some(op == Comparison::Ne)),
        (Some(Json::Bool(left)), Some(Json::Bool(right))) => Some(left.cmp(right)),
        (Some(Json::String(left)), Some(Json::String(right))) => Some(left.cmp(right)),
        (Some(Json::Number(left)), Some(Json::Number(right))) if left == right => {
            Some(Ordering::Equal)
        }
        (Some(Json::Number(left)), Some(Json::Number(right))) => {
            Some(Numeric::parse(left)?.cmp(&Numeric::parse(right)?))
        }
        _ => match (left, right) {
            (Value::DateTime(left), Value::DateTime(right)) => left.compare(*right, session)?,
            _ => None,
        },
    };
    Ok(order.map(|order| match op {
        Comparison::Eq => order.is_eq(),
        Comparison::Ne => order.is_ne(),
        Comparison::Lt => order.is_lt(),
        Comparison::Le => order.is_le(),
        Comparison::Gt => order.is_gt(),
        Comparison::Ge => order.is_ge(),
    }))
}
