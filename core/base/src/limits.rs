//! Size limits for statements and values, each with the SQLSTATE reported when it is exceeded.
//!
//! Where PostgreSQL has a corresponding limit, ours is equal or lower, so anything that fits in
//! Basalt also fits in PostgreSQL.

/// The maximum number of columns in a table (54011). Same as PostgreSQL.
pub const TABLE_COLUMNS_MAX: usize = 1600;
/// The maximum number of columns in a result (54011). Same as PostgreSQL. The wire protocol uses a
/// 16-bit count.
pub const TARGETS_MAX: usize = 1664;
/// The maximum length of an identifier in bytes. Longer identifiers are truncated, as in
/// PostgreSQL.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of parameters in a statement. The wire protocol uses a 16-bit count.
pub const PARAMS_MAX: usize = 65_535;
/// The maximum size of a value in bytes (54000). Limits both stored rows and the results of
/// functions such as `repeat`, `lpad` and `||`.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// An upper bound on the total size in bytes of the keys and rows in one Raft log entry, which is
/// replicated in one message. A statement or transaction that writes more uses several entries.
pub const WRITE_BYTES_MAX: usize = 32 << 20;
/// The maximum size in bytes of a statement or plan fragment, with its parameters, when it is sent
/// to another instance (54000).
pub const FORWARDED_BYTES_MAX: usize = 48 << 20;
/// The maximum number of elements in an array (54000).
pub const ARRAY_ELEMENTS_MAX: usize = 1 << 20;
/// The maximum size of an encoded key in bytes (54000). Keys are copied into log entries, locks and
/// range bounds.
pub const KEY_BYTES_MAX: usize = 8 << 10;
/// The maximum number of role and privilege changes in one statement (54000), all of which are
/// applied in one turn. A `GRANT` multiplies grantees by objects and columns.
pub const CATALOG_CHANGES_MAX: usize = 100_000;
/// The maximum number of `FROM` items in a statement (54001). Each item adds a level to the join
/// tree.
pub const RELATIONS_MAX: usize = 500;
/// The maximum depth of an expression (54001). Evaluation recurses once per level.
pub const EXPR_DEPTH_MAX: usize = 256;
/// The stack size, in bytes, of a thread that runs an instance.
///
/// The depth limits prevent an overflow only on a stack of this size. Views and functions are
/// parsed while a statement is bound, so the parser's deepest recursion can start at the binder's.
pub const STACK_BYTES: usize = 16 << 20;

const _: () = assert!(TABLE_COLUMNS_MAX <= TARGETS_MAX && TARGETS_MAX <= u16::MAX as usize);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < WRITE_BYTES_MAX);
const _: () = assert!(WRITE_BYTES_MAX < FORWARDED_BYTES_MAX);
