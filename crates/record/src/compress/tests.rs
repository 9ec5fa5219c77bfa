//! Tests that the codecs round-trip data, and reject invalid data and decompression bombs.

use super::*;

const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

fn sample(len: usize) -> Vec<u8> {
    // Alternates runs of compressible and pseudo-random bytes.
    let mut state = 1_u32;
    (0..len)
        .map(|at| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            if at % 1000 < 500 { b'x' } else { state.to_be_bytes()[0] }
        })
        .collect()
}

#[test]
fn every_codec_round_trips() {
    for codec in CODECS {
        for len in [0, 1, 100, 70_000, 300_000] {
            let input = sample(len);
            let compressed = Bytes::from(compress(codec.into(), &input).unwrap());
            let decompressed =
                decompress(codec, &compressed, &DecompressLimits::default()).unwrap();
            assert_eq!(decompressed, input, "{} of {len} bytes", codec.name());
        }
    }
}

#[test]
fn decompression_bombs_are_rejected() {
    let limits = DecompressLimits { output_max: 1 << 20, ratio_free: 4096, ratio_max: 100 };
    let zeros = vec![0; 2 << 20];
    for codec in CODECS {
        let compressed = Bytes::from(compress(codec.into(), &zeros).unwrap());
        let limit = limits.max_output_len(compressed.len());
        let got = decompress(codec, &compressed, &limits);
        assert_eq!(got, Err(BatchError::TooLarge { limit }), "{}", codec.name());
    }
}

#[test]
fn corrupt_data_error_names_the_codec() {
    for codec in CODECS.into_iter().skip(1) {
        let mut compressed = compress(codec.into(), &sample(100_000)).unwrap();
        compressed.truncate(compressed.len() - 20);
        let got = decompress(codec, &Bytes::from(compressed), &DecompressLimits::default());
        let Err(BatchError::Decompress { codec: name, .. }) = got else {
            panic!("{}: {got:?}", codec.name());
        };
        assert_eq!(name, codec.name());
    }
}

#[test]
fn snappy_accepts_raw_and_framed_input() {
    let text = b"hello hello hello hello";
    let bare = snap::raw::Encoder::new().compress_vec(text).unwrap();
    let limits = DecompressLimits::default();
    let read =
        |bytes: &[u8]| decompress(Compression::Snappy, &Bytes::copy_from_slice(bytes), &limits);
    assert_eq!(read(&bare).unwrap(), &text[..]);
    // Two framed streams in sequence.
    let framed = compress(Compression::Snappy.into(), text).unwrap();
    let twice = [framed.as_slice(), framed.as_slice()].concat();
    assert_eq!(read(&twice).unwrap(), [&text[..], &text[..]].concat());
    // CVE-2023-34455: a block length of 0xffffffff.
    let mut bad_length = framed.clone();
    bad_length[16..20].fill(0xff);
    assert!(matches!(read(&bad_length), Err(BatchError::Decompress { .. })));
    // Five bytes that declare a block of 15 MiB.
    let oversized = [0x80, 0x80, 0xc0, 0x07, 0x00];
    assert!(matches!(read(&oversized), Err(BatchError::Decompress { .. })));
}

#[test]
fn lz4_frames_are_compatible_with_java() {
    let compressed = compress(Compression::Lz4.into(), &sample(1000)).unwrap();
    // Magic, version 1 with independent blocks and without checksums or size, block size 64 KiB,
    // and the checksum byte of these flags.
    assert_eq!(compressed[..7], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82]);
    let mut linked = compressed;
    linked[4] = 0x40;
    let got = decompress(Compression::Lz4, &Bytes::from(linked), &DecompressLimits::default());
    assert!(matches!(got, Err(BatchError::Decompress { codec: "lz4", .. })));
}

#[test]
fn unsupported_levels_are_rejected() {
    for (codec, level) in [(Compression::Gzip, 10), (Compression::Gzip, 0), (Compression::Zstd, 99)]
    {
        let settings = CompressionSettings { codec, level: Some(level) };
        assert!(matches!(compress(settings, b"x"), Err(BuildError::Compress { .. })));
    }
}
