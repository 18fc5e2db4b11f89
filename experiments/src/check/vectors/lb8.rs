//! The byte of a projected gradient.

use anyhow::{Context, Result};
use rumormill::spsa::lb8;
use serde::Deserialize;
use serde_json::Value;

use super::Cases;

#[derive(Deserialize)]
#[allow(non_snake_case, reason = "the file's names")]
pub(super) struct Lb8File {
    codes_per_octave: i64,
    bias: i64,
    octave_roots_f32_bits: Vec<String>,
    octave_roots: Vec<f64>,
    levels_f32_bits: Vec<String>,
    midpoints_f64_bits: Vec<String>,
    min_nonzero_over_S: f64,
    max_over_S: f64,
    max_relative_error_inside_range: f64,
    cases: Vec<Lb8Case>,
}

#[derive(Deserialize)]
struct Lb8Case {
    #[serde(rename = "in")]
    input: Value,
    in_f64_bits: String,
    e: i32,
    byte: u8,
    byte_hex: String,
    out: Option<f64>,
    out_f32_bits: Option<String>,
}

pub(super) fn lb8_file(file: &Lb8File, tally: &mut Cases) -> Result<()> {
    let f32_bits = |value: f32| format!("{:08x}", value.to_bits());
    // The eight codes of one octave, from 1 on.
    let roots: Vec<f32> = (96..104).map(lb8::level).collect();
    tally.beside(|check| {
        check.same(&(8, 96), &(file.codes_per_octave, file.bias));
        check.same(&roots.iter().copied().map(f32_bits).collect(), &file.octave_roots_f32_bits);
        let roots: Vec<f64> = roots.iter().copied().map(f64::from).collect();
        check.all_near(&roots, &file.octave_roots, 0.0);
    });
    tally.beside(|check| {
        check.same(&(0..128).map(lb8::level).map(f32_bits).collect(), &file.levels_f32_bits);
        let midpoint = |m: u8| format!("{:016x}", lb8::midpoint(m).to_bits());
        check.same(&(0..127).map(midpoint).collect(), &file.midpoints_f64_bits);
        check.near(f64::from(lb8::level(1)), file.min_nonzero_over_S, 0.0);
        check.near(f64::from(lb8::level(127)), file.max_over_S, 0.0);
        // The largest error is at a midpoint: half a step above the level below it.
        let error = |m: u8| (lb8::midpoint(m) - f64::from(lb8::level(m))) / lb8::midpoint(m);
        let worst = (1..127).map(error).fold(0.0, f64::max);
        check.relative(worst, file.max_relative_error_inside_range, 1e-3);
    });
    for case in &file.cases {
        let bits = u64::from_str_radix(&case.in_f64_bits, 16)
            .with_context(|| format!("in_f64_bits {:?} is not hexadecimal", case.in_f64_bits))?;
        let input = f64::from_bits(bits);
        let byte = lb8::encode(input, case.e);
        let out = lb8::decode(byte, case.e);
        tally.case(|check| {
            match &case.input {
                Value::Number(number) => {
                    check.near(input, number.as_f64().unwrap_or(f64::NAN), 0.0);
                }
                other => check.right &= other.is_string() && !input.is_finite(),
            }
            check.near(f64::from(byte), f64::from(case.byte), 0.0);
            check.same(&format!("{byte:02x}"), &case.byte_hex);
            check.same(&out.map(f32_bits), &case.out_f32_bits);
            match (out, case.out) {
                (Some(ours), Some(theirs)) => check.near(f64::from(ours), theirs, 0.0),
                (ours, theirs) => check.right &= ours.is_none() && theirs.is_none(),
            }
        });
    }
    Ok(())
}
