//! Tests of [`basalt_sim::disk::content`].

use basalt_core::runtime::Rng;
use basalt_sim::disk::content::*;

#[test]
fn behaves_as_a_plain_vector() {
    let mut rng = Rng::from_u64(1).fork("content");
    let (mut content, mut model) = (FileContent::default(), Vec::<u8>::new());
    for round in 0..2_000u32 {
        let offset = rng.below(20_000) as usize;
        let len = rng.below(9_000) as usize;
        match rng.below(4) {
            0 => {
                let data = vec![round as u8; len];
                content.write(offset as u64, &data);
                if len > 0 {
                    model.resize(model.len().max(offset + len), 0);
                    model[offset..offset + len].copy_from_slice(&data);
                }
            }
            1 if rng.below(10) == 0 => {
                content.truncate(offset as u64);
                model.resize(offset, 0);
            }
            2 => {
                content.extend(offset as u64);
                model.resize(model.len().max(offset), 0);
            }
            _ => {
                let end = model.len().min(offset + len);
                let expected = if offset < end { &model[offset..end] } else { &[] };
                assert_eq!(content.read(offset as u64, len), expected);
            }
        }
        assert_eq!(content.len(), model.len() as u64);
    }
}
