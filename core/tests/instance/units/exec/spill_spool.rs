//! Tests of [`basalt_exec::spill::spool`].

use std::future::poll_fn;

use basalt_exec::budget::Budget;
use basalt_exec::spill::spool::*;
use basalt_runtime::Executor;
use basalt_storage::SpillSpace;
use basalt_storage::disk::DiskHandle;
use basalt_storage::model_disk::ModelDisk;
use bytes::Bytes;

#[test]
fn blocks_beyond_the_allowance_go_to_disk_and_come_back_in_any_order() {
    let mut executor = Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    let budget = Budget::for_instance(10_000);
    let space = SpoolSpace::new(&budget, &SpillSpace::new(&handle, 1 << 20), 8 * 300);
    let block = |number: usize| Bytes::from(vec![number as u8; 100]);
    let task = async move {
        let mut spool = space.spool();
        for number in 0..200 {
            spool.push(block(number)).unwrap();
            // The last blocks stay unwritten.
            if number < 197 {
                poll_fn(|_| spool.poll_flush()).await.unwrap();
            }
        }
        assert_eq!(budget.used(), 600);
        for number in [150, 3, 199, 0, 4, 4, 196] {
            assert_eq!(poll_fn(|_| spool.poll_get(number)).await, Ok(block(number)));
        }
        for number in 0..200 {
            assert_eq!(poll_fn(|_| spool.poll_pop()).await, Ok(Some(block(number))));
        }
        assert_eq!((poll_fn(|_| spool.poll_pop()).await, budget.used()), (Ok(None), 0));
    };
    ModelDisk::default().block_on(&mut executor, &handle, task).expect("no crash point is set");
}
