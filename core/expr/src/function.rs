//! The table of built-in functions, modeled on PostgreSQL's `pg_proc`.
//!
//! The entries are declared next to their implementations, in [`super::functions`]. As in
//! PostgreSQL, operators are implemented by functions in the same table: `1 + 2` is `int4pl(1, 2)`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use basalt_base::SqlResult;
use basalt_base::format::FormatVersion;
use basalt_types::extension::ExtensionSet;
use basalt_types::{Datum, SqlType};

use super::context::EvalContext;
use super::functions;

/// The volatility category of a function: whether its result can change between calls with the same
/// arguments.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Volatility {
    /// The result never changes, so the call can be constant-folded.
    Immutable,
    /// The result is constant within one statement, as for `now()`.
    Stable,
    /// The result can change on every call, as for `gen_random_uuid()`.
    Volatile,
}

/// The implementation of a built-in function. The arguments have the declared types.
pub type NativeBody = fn(&[Datum], &EvalContext) -> SqlResult<Datum>;

/// The way a function is evaluated.
#[derive(Clone, Copy)]
pub enum Body {
    /// A Rust function of the arguments and the evaluation context.
    Native(NativeBody),
    /// A call that is delegated to [`super::context::CatalogFunctions`].
    Catalog,
    /// A call of a user-defined function, which is delegated in the same way.
    User(UserBody),
}

/// The result of a user-defined function in one call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UserBody {
    /// The type of the result, or of each row of a set.
    pub row: SqlType,
    /// Whether the call yields all rows of a set as one array.
    pub is_set: bool,
    /// The OID of a domain whose constraints the result must satisfy. It is `None` in an expression
    /// that is encoded.
    pub domain: Option<u32>,
}

/// The marker in [`Function::args`] for a value of any type, PostgreSQL's `"any"`. It reuses
/// `unknown`, which no function accepts.
pub const ANY: SqlType = SqlType::Unknown;
/// The marker in [`Function::args`] for `anyarray`. It reuses `void`, which no function accepts.
pub const ANY_ARRAY: SqlType = SqlType::Void;

/// The marker in [`Function::result`] for the type of the function's array arguments. It reuses
/// `unknown`, which no function returns.
pub const SAME_ARRAY: SqlType = SqlType::Unknown;

/// One overload of a built-in function: the equivalent of a row in `pg_proc`.
#[derive(Clone)]
pub struct Function {
    /// The function's OID in `pg_proc`, which also identifies it in serialized plans.
    pub oid: u32,
    pub name: Cow<'static, str>,
    /// The argument types, which may include [`ANY`], [`ANY_ARRAY`] and the polymorphic range
    /// types. For a variadic function, the last one occurs one or more times.
    pub args: Cow<'static, [SqlType]>,
    pub result: SqlType,
    /// Whether any NULL argument makes the result NULL without calling the body.
    pub strict: bool,
    pub variadic: bool,
    pub volatility: Volatility,
    pub body: Body,
    /// The format that added the function. A cluster in an older format cannot call it.
    pub format: FormatVersion,
}

/// Declares a strict, immutable built-in function with the given OID, name, argument types and
/// result type, which the Rust function `body` implements.
pub(super) const fn row(
    oid: u32,
    name: &'static str,
    args: &'static [SqlType],
    result: SqlType,
    body: NativeBody,
) -> Function {
    Function {
        oid,
        name: Cow::Borrowed(name),
        args: Cow::Borrowed(args),
        result,
        strict: true,
        variadic: false,
        volatility: Volatility::Immutable,
        body: Body::Native(body),
        format: FormatVersion::BASE,
    }
}

impl Function {
    /// Declares a strict, stable built-in function with the given OID, name, argument types and
    /// result type. It has no body in this crate, because its calls are delegated to the catalog
    /// layer.
    pub(super) const fn catalog(
        oid: u32,
        name: &'static str,
        args: &'static [SqlType],
        result: SqlType,
    ) -> Function {
        Function {
            oid,
            name: Cow::Borrowed(name),
            args: Cow::Borrowed(args),
            result,
            strict: true,
            variadic: false,
            volatility: Volatility::Stable,
            body: Body::Catalog,
            format: FormatVersion::BASE,
        }
    }

    pub(super) const fn stable(mut self) -> Function {
        self.volatility = Volatility::Stable;
        self
    }

    pub(super) const fn volatile(mut self) -> Function {
        self.volatility = Volatility::Volatile;
        self
    }

    /// Marks the function as non-strict, so that its body is called with NULL arguments too.
    pub(super) const fn non_strict(mut self) -> Function {
        self.strict = false;
        self
    }

    pub(super) const fn variadic(mut self) -> Function {
        self.variadic = true;
        self
    }

    /// Marks the function as an addition of `format`.
    pub const fn since(mut self, format: u8) -> Function {
        self.format = FormatVersion(format);
        self
    }

    /// Fails with `0A000` if this function is newer than `cluster_format`.
    pub fn check_format(&self, cluster_format: FormatVersion) -> SqlResult<()> {
        cluster_format.check_feature(self.format, format_args!("function {}", self.name))
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        match (self.body, other.body) {
            (Body::User(body), Body::User(other_body)) => {
                let definitions = |of: &Function| -> Vec<_> {
                    of.args.iter().chain([&of.result]).map(|ty| ty.definition_id()).collect()
                };
                (self.oid, &self.name, body) == (other.oid, &other.name, other_body)
                    && definitions(self) == definitions(other)
            }
            (Body::User(_), _) | (_, Body::User(_)) => false,
            _ => self.oid == other.oid,
        }
    }
}

impl std::fmt::Debug for Function {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.name, self.oid)
    }
}

/// Returns the functions of all extensions, whether or not they are installed.
pub fn of_extensions() -> impl Iterator<Item = &'static Function> {
    functions::extensions::modules().flat_map(|module| module.functions)
}

/// Returns the overloads of the function `name` in a database with the `installed` extensions.
pub fn available(name: &str, installed: ExtensionSet) -> impl Iterator<Item = &'static Function> {
    static BY_NAME: LazyLock<NameIndex> = LazyLock::new(|| index_by_name(of_extensions()));
    let added = BY_NAME.get(name).into_iter().flatten().copied();
    named(name).chain(added.filter(move |f| installed.provides(f.oid)))
}

type NameIndex = BTreeMap<&'static str, Vec<&'static Function>>;

fn index_by_name(functions: impl Iterator<Item = &'static Function>) -> NameIndex {
    let mut index = NameIndex::new();
    functions.for_each(|function| index.entry(&function.name).or_default().push(function));
    index
}

/// Returns all built-in functions that belong to no extension.
pub fn all() -> impl Iterator<Item = &'static Function> {
    functions::TABLES.iter().flat_map(|table| table.iter())
}

/// Returns all overloads of the function `name`.
pub fn named(name: &str) -> impl Iterator<Item = &'static Function> {
    static BY_NAME: LazyLock<NameIndex> = LazyLock::new(|| index_by_name(all()));
    BY_NAME.get(name).into_iter().flatten().copied()
}

/// Returns whether PostgreSQL has added the function or aggregate `oid` since version 15.
pub fn is_later_addition(oid: u32) -> bool {
    matches!(oid, 6208..=6223 | 6273..7000)
}

/// Returns whether `name` is an output or send function of a family of types, such as `array_out`.
pub fn is_polymorphic_io(name: &str) -> bool {
    matches!(
        name.split_once('_'),
        Some(("array" | "enum" | "multirange" | "range", "out" | "send"))
    )
}

/// Returns the function with the given OID, if any.
pub fn by_oid(oid: u32) -> Option<&'static Function> {
    static BY_OID: LazyLock<BTreeMap<u32, &Function>> = LazyLock::new(index_by_oid);
    let listed_oid = oid.checked_sub(functions::regexp::ASCII_OID_OFFSET);
    BY_OID.get(&oid).copied().or_else(|| functions::c_locale::version_of(listed_oid?))
}

fn index_by_oid() -> BTreeMap<u32, &'static Function> {
    let versions = functions::collated_case::ROWS.iter().chain(functions::regexp::ASCII_ROWS);
    let mut index = BTreeMap::new();
    for function in all().chain(versions).chain(of_extensions()) {
        index.entry(function.oid).or_insert(function);
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn oids_and_signatures_are_unique() {
        let mut oids = BTreeSet::new();
        let mut signatures = BTreeSet::new();
        for f in all() {
            assert!(oids.insert(f.oid), "{f:?} has a duplicate OID");
            assert!(f.oid < basalt_base::TableId::FIRST_USER.0, "{f:?} has a user object's OID");
            assert!(signatures.insert((&f.name, &f.args)), "{f:?} {:?} is declared twice", f.args);
            assert!(!f.variadic || !f.args.is_empty(), "{f:?}");
        }
    }
}
