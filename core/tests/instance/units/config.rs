//! Tests of the limits that are derived from the memory size.

use basalt_core::Limits;

#[test]
fn limits_scale_with_memory() {
    let bounds = |memory: u64| {
        let limits = Limits::for_memory(memory);
        let statements = (limits.statement_memory >> 20, limits.working_memory >> 20);
        (limits.memory >> 20, limits.log_before_snapshot >> 20, statements)
    };
    assert_eq!(bounds(1 << 30), (1024, 128, (256, 640)));
    let interval = |data: u64| Limits::for_memory(8 << 30).snapshot_interval(data << 20) >> 20;
    assert_eq!([0, 100, 800, 2048, 7000].map(interval), [128, 128, 800, 2048, 1024]);
    assert_eq!(bounds(64 << 20), (64, 8, (16, 40)));
    assert_eq!(bounds(1 << 20), (1, 8, (16, 40)));
    assert_eq!(bounds(64 << 30), (64 << 10, 128, (16 << 10, 40 << 10)));
}
