//! Tests of [`basalt_sim::workload::op`].

use basalt_sim::workload::op::*;

#[test]
fn text_starts_with_its_id_and_has_the_encoded_length() {
    for bytes in [0, 30, 1_000, TEXT_BYTES_MAX] {
        let number = text_number(bytes, 12_345);
        let text = text(number);
        assert!(text.starts_with(&format!("{number}:")));
        assert!(bytes < 30 || text.len() as u64 == bytes, "{} for {bytes}", text.len());
    }
}
