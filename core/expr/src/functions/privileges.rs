//! Declarations of the access privilege inquiry functions and the `aclitem` functions. They are
//! evaluated through [`crate::context::CatalogFunctions`].
//!
//! An `aclitem` is `text` in Basalt. Each output column of `aclexplode` is a separate function that
//! returns an array.

use basalt_types::SqlType;

use crate::function::Function;

const TEXT: SqlType = SqlType::Text;
const NAME: SqlType = SqlType::Name;
const OID: SqlType = SqlType::Oid;
const INT2: SqlType = SqlType::Int2;
const BOOL: SqlType = SqlType::Bool;
const ACL: SqlType = SqlType::TextArray;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    Function::catalog(1922, "has_table_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(1923, "has_table_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(1924, "has_table_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(1925, "has_table_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(1926, "has_table_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(1927, "has_table_privilege", &[OID, TEXT], BOOL),
    Function::catalog(2181, "has_sequence_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(2182, "has_sequence_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(2183, "has_sequence_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(2184, "has_sequence_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(2185, "has_sequence_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(2186, "has_sequence_privilege", &[OID, TEXT], BOOL),
    Function::catalog(3024, "has_any_column_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(3025, "has_any_column_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(3026, "has_any_column_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(3027, "has_any_column_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(3028, "has_any_column_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(3029, "has_any_column_privilege", &[OID, TEXT], BOOL),
    Function::catalog(3012, "has_column_privilege", &[NAME, TEXT, TEXT, TEXT], BOOL),
    Function::catalog(3013, "has_column_privilege", &[NAME, TEXT, INT2, TEXT], BOOL),
    Function::catalog(3014, "has_column_privilege", &[NAME, OID, TEXT, TEXT], BOOL),
    Function::catalog(3015, "has_column_privilege", &[NAME, OID, INT2, TEXT], BOOL),
    Function::catalog(3016, "has_column_privilege", &[OID, TEXT, TEXT, TEXT], BOOL),
    Function::catalog(3017, "has_column_privilege", &[OID, TEXT, INT2, TEXT], BOOL),
    Function::catalog(3018, "has_column_privilege", &[OID, OID, TEXT, TEXT], BOOL),
    Function::catalog(3019, "has_column_privilege", &[OID, OID, INT2, TEXT], BOOL),
    Function::catalog(3020, "has_column_privilege", &[TEXT, TEXT, TEXT], BOOL),
    Function::catalog(3021, "has_column_privilege", &[TEXT, INT2, TEXT], BOOL),
    Function::catalog(3022, "has_column_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(3023, "has_column_privilege", &[OID, INT2, TEXT], BOOL),
    Function::catalog(2250, "has_database_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(2251, "has_database_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(2252, "has_database_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(2253, "has_database_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(2254, "has_database_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(2255, "has_database_privilege", &[OID, TEXT], BOOL),
    Function::catalog(2256, "has_function_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(2257, "has_function_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(2258, "has_function_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(2259, "has_function_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(2260, "has_function_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(2261, "has_function_privilege", &[OID, TEXT], BOOL),
    Function::catalog(2268, "has_schema_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(2269, "has_schema_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(2270, "has_schema_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(2271, "has_schema_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(2272, "has_schema_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(2273, "has_schema_privilege", &[OID, TEXT], BOOL),
    Function::catalog(3138, "has_type_privilege", &[NAME, TEXT, TEXT], BOOL),
    Function::catalog(3139, "has_type_privilege", &[NAME, OID, TEXT], BOOL),
    Function::catalog(3140, "has_type_privilege", &[OID, TEXT, TEXT], BOOL),
    Function::catalog(3141, "has_type_privilege", &[OID, OID, TEXT], BOOL),
    Function::catalog(3142, "has_type_privilege", &[TEXT, TEXT], BOOL),
    Function::catalog(3143, "has_type_privilege", &[OID, TEXT], BOOL),
    Function::catalog(2705, "pg_has_role", &[NAME, NAME, TEXT], BOOL),
    Function::catalog(2706, "pg_has_role", &[NAME, OID, TEXT], BOOL),
    Function::catalog(2707, "pg_has_role", &[OID, NAME, TEXT], BOOL),
    Function::catalog(2708, "pg_has_role", &[OID, OID, TEXT], BOOL),
    Function::catalog(2709, "pg_has_role", &[NAME, TEXT], BOOL),
    Function::catalog(2710, "pg_has_role", &[OID, TEXT], BOOL),
    Function::catalog(3943, "acldefault", &[SqlType::Char, OID], ACL),
    Function::catalog(1365, "makeaclitem", &[OID, OID, TEXT, BOOL], TEXT),
    Function::catalog(1689, "aclexplode_grantor", &[ACL], SqlType::OidArray),
    Function::catalog(16_280, "aclexplode_grantee", &[ACL], SqlType::OidArray),
    Function::catalog(16_281, "aclexplode_privilege_type", &[ACL], SqlType::TextArray),
    Function::catalog(16_282, "aclexplode_is_grantable", &[ACL], SqlType::BoolArray),
];
