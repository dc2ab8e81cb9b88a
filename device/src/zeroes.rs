//! Finds the zeros in a write, which need no space.

use torus_volume::PAGE;

pub(crate) static ZEROES: [u8; 1 << 20] = [0; 1 << 20];

/// The zeros at both ends of a write, in bytes, which need not be stored. Only whole pages count. This
/// reads little of other data: each comparison ends at the first byte that is not zero.
pub(crate) fn zero_ends(offset: u64, data: &[u8]) -> (usize, usize) {
    const SIZE: usize = PAGE as usize;
    if !offset.is_multiple_of(SIZE as u64) || !data.len().is_multiple_of(SIZE) {
        return (0, 0);
    }
    let is_zero = |page: &&[u8; SIZE]| **page == ZEROES[..SIZE];
    let head = SIZE * data.as_chunks().0.iter().take_while(is_zero).count();
    let tail = SIZE * data[head..].as_chunks().0.iter().rev().take_while(is_zero).count();
    (head, tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_pages_of_zeros_are_found_at_both_ends() {
        let data = |pages: &[u8]| pages.iter().flat_map(|fill| [*fill; 4096]).collect::<Vec<_>>();
        assert_eq!(zero_ends(0, &data(&[0, 0, 1, 0, 2, 0])), (8192, 4096));
        assert_eq!(zero_ends(0, &data(&[0, 0, 0])), (12288, 0));
        assert_eq!(zero_ends(0, &data(&[1])), (0, 0));
        assert_eq!(zero_ends(512, &data(&[0])), (0, 0));
        let mut torn = data(&[0, 0]);
        torn[4095] = 1;
        assert_eq!(zero_ends(0, &torn), (0, 4096));
    }
}
