// Package basalt is a shard-aware driver for Basalt, built on pgx.
//
// Any PostgreSQL driver works with Basalt, because an instance forwards the statements whose rows
// it does not have. This driver saves that hop. A [Pool] has the methods of a pgxpool.Pool, but
// keeps connections to each instance, and sends each statement to the leader that owns its rows.
// For database/sql, use the driver name "basalt" or [OpenDB].
//
// # Routing
//
// The server reports which parameters of a statement form its distribution key. The driver hashes
// them and looks up the owner in its copy of the bucket map. Pass keys as parameters, because a
// literal in the text is not routed. A transaction runs on the owner of its first statement's key,
// and a batch on the owner of the first key in it. [WithKey] names a key explicitly.
//
// Routing never affects results. A key that the driver cannot hash, or a stale map, costs a hop.
//
// # Errors and retries
//
// A statement outside a transaction is retried if it has certainly had no effect: after a conflict,
// if its instance is unavailable, or if it is a query. [Pool.RunTx] and [RunSQLTx] do the same for
// transactions. A write or commit that was sent but not confirmed is never repeated, and fails with
// [ErrOutcomeUnknown].
package basalt
