//! `pg_opclass`: the operator classes of all index methods. `pg_index` references one for each key
//! column.

use std::collections::BTreeMap;

use basalt_catalog::roles::ADMIN;
use basalt_types::SqlType::{Bool, Name, Oid};
use basalt_types::extension::Extension;
use basalt_types::index_options::{TreeClass, TreeMethod};
use basalt_types::inverted::{InvertedMethod, OperatorClass};
use basalt_types::schema::IndexMethod;
use basalt_types::{Datum, SqlType, stored_name};

use super::{IndexInfo, extensions, table};
use crate::virtual_table::{VirtualTable, VirtualTableContext, text};

pub(super) static TABLE: VirtualTable = table(
    2616,
    "pg_opclass",
    &[
        ("oid", Oid),
        ("opcmethod", Oid),
        ("opcname", Name),
        ("opcnamespace", Oid),
        ("opcowner", Oid),
        ("opcfamily", Oid),
        ("opcintype", Oid),
        ("opcdefault", Bool),
        ("opckeytype", Oid),
    ],
    rows,
);

/// The types that have a class of their own in `btree_gin`, `btree_gist` and `bloom`.
fn scalar_types() -> impl Iterator<Item = SqlType> {
    SqlType::ALL
        .into_iter()
        .filter(|ty| OperatorClass::Scalar.accepts(*ty) && ty.extension().is_none())
}

/// An operator class of inverted indexes, as the catalog presents it.
#[derive(Clone, Copy)]
struct InvertedClass {
    class: OperatorClass,
    method: InvertedMethod,
    /// The input type, which distinguishes only the scalar classes.
    ty: SqlType,
}

impl InvertedClass {
    fn all() -> impl Iterator<Item = InvertedClass> {
        use OperatorClass::{Elements, Jsonb, JsonbPaths, Lexemes, Scalar};
        let typed = [
            (Elements, SqlType::AnyArray),
            (Lexemes, SqlType::TsVector),
            (Jsonb, SqlType::Jsonb),
            (JsonbPaths, SqlType::Jsonb),
        ];
        let defined =
            OperatorClass::all().filter_map(|class| Some((class, class.definition()?.input)));
        let typed = typed
            .into_iter()
            .chain(defined)
            .chain(scalar_types().chain([SqlType::AnyEnum]).map(|ty| (Scalar, ty)));
        let all = typed.flat_map(|(class, ty)| {
            InvertedMethod::ALL.map(|method| InvertedClass { class, method, ty })
        });
        all.filter(|of| of.class.exists_for(of.method))
    }

    fn oid(self) -> u32 {
        let first = self.class.extension(self.method).map_or(0, Extension::first_oid);
        let gist = u32::from(self.method == InvertedMethod::Gist);
        match self.class {
            OperatorClass::Elements => 10_064,
            OperatorClass::Lexemes => 10_073 - gist,
            OperatorClass::Jsonb => 10_090,
            OperatorClass::JsonbPaths => 10_091,
            OperatorClass::Defined(_) => self.class.declaration(self.method).map_or(0, |of| of.oid),
            OperatorClass::Scalar => {
                let ty = if self.ty.uncollated() == SqlType::Citext {
                    SqlType::Text
                } else {
                    self.ty.uncollated()
                };
                first + 1 + scalar_types().take_while(|known| *known != ty).count() as u32
            }
        }
    }

    fn name(self) -> String {
        self.class.name(self.ty, self.method).replace("anyenum", "enum")
    }
}

/// Returns the OIDs of the operator classes that belong to extensions.
pub(super) fn of_extensions() -> impl Iterator<Item = u32> {
    TreeClass::all()
        .map(|class| class.oid)
        .chain(InvertedClass::all().map(InvertedClass::oid))
        .filter(|oid| Extension::of_oid(*oid).is_some())
}

/// Returns the name of the operator class of inverted indexes with this OID, if there is one.
pub(super) fn inverted_name(oid: u32) -> Option<String> {
    InvertedClass::all().find(|class| class.oid() == oid).map(InvertedClass::name)
}

/// Returns the name of the operator class with this OID, and that of its access method.
pub(super) fn name_and_method(oid: u32) -> Option<(String, &'static str)> {
    match InvertedClass::all().find(|class| class.oid() == oid) {
        Some(class) => Some((class.name(), class.method.name())),
        None => TreeClass::by_oid(oid).map(|class| (class.name.to_owned(), class.method.name())),
    }
}

fn inverted_class(ty: SqlType, method: IndexMethod, at: usize) -> Option<InvertedClass> {
    let IndexMethod::Inverted(inverted) = method else { return None };
    Some(InvertedClass { class: inverted.classes().nth(at)?, method: inverted.method, ty })
}

/// Returns the stored name of the operator class that [`operator_class`] finds, with its parameter.
/// Returns `None` for a default class without one.
pub(super) fn explicit_class(ty: SqlType, index: &IndexInfo<'_>, at: usize) -> Option<String> {
    if index.method == IndexMethod::Tree {
        let default = TreeClass::default_for(index.options.method, ty);
        let class = index.options.class(at, ty).filter(|class| Some(*class) != default);
        return class.map(|class| class.name.to_owned());
    }
    let parameter = index.options.class_parameters.get(at).and_then(Option::as_ref);
    let found = inverted_class(ty, index.method, at);
    let found = found.filter(|of| parameter.is_some() || !of.class.is_default(of.method))?;
    let name = match Extension::of_oid(found.oid()) {
        Some(_) => stored_name::reference(found.oid(), &found.name()),
        None => found.name(),
    };
    Some(match parameter {
        Some(parameter) => format!("{name} ({}='{}')", parameter.name, parameter.value),
        None => name,
    })
}

/// Returns the OID of the operator class for the key column of `index` at position `at`, which has
/// type `ty`. Returns 0 if there is none.
pub(super) fn operator_class(ty: SqlType, index: &IndexInfo<'_>, at: usize) -> u32 {
    match inverted_class(ty, index.method, at) {
        Some(class) => class.oid(),
        None => index.options.class(at, ty).map_or(0, |class| class.oid),
    }
}

fn rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |[oid, method, family, ty]: [u32; 4], name: &str, is_default: bool| {
        let schema = extensions::schema_of(&view.ring.catalog, oid)?;
        let mut row = vec![Datum::Oid(oid), Datum::Oid(method), text(name)];
        row.extend([schema, ADMIN.0, family, ty].map(Datum::Oid));
        row.extend([Datum::Bool(is_default), Datum::Oid(0)]);
        Some(row)
    };
    let trees = TreeClass::all()
        .map(|of| row([of.oid, of.method.oid(), of.family, of.input], of.name, of.is_default));
    // Each class of inverted indexes is a family of its own.
    let inverted = InvertedClass::all().map(|of| {
        let method = of.method.oid();
        row(
            [of.oid(), method, of.oid(), of.ty.info().oid],
            &of.name(),
            of.class.is_default(of.method),
        )
    });
    trees.chain(inverted).flatten().collect()
}

/// Returns the rows of `pg_opfamily`, from those of the classes in each family.
pub(super) fn families(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut families = BTreeMap::new();
    for class in rows(view) {
        let [_, method, Datum::Text(name), schema, owner, Datum::Oid(oid), ..] = &class[..] else {
            continue;
        };
        let (ty, suffix) = name.split_at(name.find('_').unwrap_or(0));
        let group = match ty {
            _ if Extension::of_oid(*oid).is_some() => ty,
            "int2" | "int4" | "int8" => "integer",
            "float4" | "float8" => "float",
            "inet" | "cidr" => "network",
            "name" if suffix != "_ops" => ty,
            "name" | "varchar" => "text",
            "date" | "timestamp" | "timestamptz"
                if *method != Datum::Oid(TreeMethod::Hash.oid()) =>
            {
                "datetime"
            }
            _ => ty,
        };
        let name = text(format!("{group}{suffix}"));
        families.insert(
            *oid,
            vec![Datum::Oid(*oid), method.clone(), name, schema.clone(), owner.clone()],
        );
    }
    families.into_values().collect()
}
