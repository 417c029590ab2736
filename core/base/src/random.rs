//! Random numbers.

/// Returns a random number for unique names.
pub fn random_number() -> u64 {
    let mut bytes = [0; 8];
    // The system's random generator does not fail on a running system. Otherwise the name is all zeros, and refused if
    // it is already in use.
    let _ = aws_lc_rs::rand::fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
