//! Corruption of every kind, at every offset.

use std::fs;
use std::ops::ControlFlow::Continue;

use ringkeeper_core::proto::txn::{LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::types::{SessionId, WallMs};
use ringkeeper_testkit::TempDir;

use super::log::kind_of;
use super::window::WINDOW_BYTES;
use super::*;
use crate::apache::convert::{ApacheLogsWriter, NativeLogWriter};
use crate::error::StorageError;
use crate::log::apache_log::FILE_HEADER_BYTES;
use crate::testing::{self, continue_log};

/// Payloads with different lengths, from zxid 1 on.
fn payload(zxid: i64) -> Vec<u8> {
    let header = TxnHeader { session: SessionId(1), cxid: 2, zxid: Zxid(zxid), time: WallMs(3) };
    let txn = Txn::SetData { path: "/a".into(), data: Some(vec![7; 9 * zxid as usize].into()), version: 1 };
    let mut payload = Vec::new();
    LoggedTxn::encode_parts(&mut payload, &header, &txn, None);
    payload
}

/// A segment with five transactions that ends after the last one, and the end of each record.
fn segment(dir: &TempDir) -> (Vec<u8>, Vec<u64>) {
    let mut writer = NativeLogWriter::new(dir.path(), 1, 0, || 42);
    for zxid in 1..=5 {
        writer.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    let path = writer.finish().unwrap().remove(0).path;
    let mut reader = LogReader::open(&find_logs(&path).unwrap()[0]).unwrap().unwrap();
    let mut ends = Vec::new();
    while let Item::Txn(entry) = reader.read().unwrap() {
        ends.push(entry.end);
    }
    let mut bytes = fs::read(&path).unwrap();
    bytes.truncate(*ends.last().unwrap() as usize);
    fs::remove_file(path).unwrap();
    (bytes, ends)
}

/// An Apache log, and the end of each record.
fn apache() -> (Vec<u8>, Vec<u64>) {
    let path = ringkeeper_testkit::repository().join("tests/golden/apache-3.9/log.3c");
    let mut reader = ApacheReader::open(&path).unwrap();
    let mut ends = Vec::new();
    while let Item::Txn(entry) = reader.read().unwrap() {
        ends.push(entry.end);
    }
    (fs::read(path).unwrap(), ends)
}

/// The result of checking a file with these bytes. The check must neither hang nor panic.
fn survey_bytes(dir: &TempDir, bytes: &[u8]) -> Option<(FileSurvey, Survey)> {
    let path = dir.path().join("file");
    fs::write(&path, bytes).unwrap();
    let file = find_logs(&path).ok()?.remove(0);
    Some((content_of(&file), Survey::of(&[file], None).unwrap()))
}

fn content_of(file: &LogFile) -> FileSurvey {
    Survey::default().file(file, &mut |_, _| Ok(Continue(()))).unwrap().unwrap()
}

#[test]
fn a_log_cut_anywhere_has_the_records_before_the_cut_and_no_corruption() {
    let dir = TempDir::named("inspect-cut");
    for (bytes, ends) in [segment(&dir), apache()] {
        // The header of a segment is one block, mostly zeros.
        for len in (0..bytes.len()).filter(|len| !(40..4090).contains(len) || bytes.len() < 4096) {
            for padding in [0, 10_000] {
                let mut cut = bytes[..len].to_vec();
                cut.resize(len + padding, 0);
                let Some((found, end)) = survey_bytes(&dir, &cut) else {
                    assert!(len < 4096, "cut at {len}: no log");
                    continue;
                };
                let whole = ends.iter().filter(|end| **end <= len as u64).count() as u64;
                // The last bytes of a record may be zeros, and unchanged then.
                assert!((whole..=whole + 1).contains(&found.transactions), "cut at {len}: {found:?}");
                assert!(!end.is_corrupt, "cut at {len}: {end:?}");
            }
        }
    }
}

/// As on a full disk.
#[test]
fn a_log_that_ends_in_its_header_counts_as_empty() {
    let dir = TempDir::named("inspect-header");
    let (bytes, _) = apache();
    let path = dir.path().join("file");
    for len in 0..FILE_HEADER_BYTES {
        fs::write(&path, &bytes[..len]).unwrap();
        assert_eq!(kind_of(&path).unwrap(), FileKind::Empty, "{len} bytes");
    }
    fs::write(&path, "ZKSN").unwrap();
    assert_eq!(kind_of(&path).unwrap(), FileKind::Snapshot);
}

#[test]
fn a_flipped_byte_and_the_records_after_it_are_found() {
    let dir = TempDir::named("inspect-flip");
    for (bytes, ends) in [segment(&dir), apache()] {
        let first = bytes.len() - (ends[ends.len() - 1] - ends[0]) as usize;
        let whole = survey_bytes(&dir, &bytes).unwrap().0.transactions;
        for at in first..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x10;
            let (found, end) = survey_bytes(&dir, &flipped).unwrap();
            let hit = ends.iter().filter(|end| **end <= at as u64).count();
            if found.transactions == whole {
                continue; // Padding.
            }
            assert_eq!(found.transactions, hit as u64, "byte {at}");
            assert_eq!(found.end, if hit == 0 { found.end } else { ends[hit - 1] }, "byte {at}");
            if hit + 1 == ends.len() {
                // Nothing proves that the last record was durable, except if only its checksum is wrong.
                assert_eq!(found.beyond, None);
                continue;
            }
            assert!(end.is_corrupt, "byte {at}: {end:?}");
            let beyond = found.beyond.unwrap();
            assert_eq!(beyond.transactions, whole - hit as u64 - 1, "byte {at}: {:?}", end.findings);
            assert_eq!(beyond.position, ends[hit], "byte {at}");
        }
    }
}

#[test]
fn a_corrupt_first_record_of_apaches_log_is_found() {
    let dir = TempDir::named("inspect-first");
    let (mut bytes, ends) = apache();
    bytes[ends[0] as usize - 2] ^= 0x10;
    let (found, end) = survey_bytes(&dir, &bytes).unwrap();
    assert!(end.is_corrupt && found.beyond.is_some_and(|beyond| beyond.position == ends[0]), "{:?}", end.findings);
}

#[test]
fn noise_and_holes_are_read_to_the_end() {
    let dir = TempDir::named("inspect-noise");
    let mut state = 88172645463325252u64;
    let mut noise = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    for (bytes, _) in [segment(&dir), apache()] {
        for keep in [8, 16, 4096.min(bytes.len()), bytes.len()] {
            let mut noisy = bytes[..keep].to_vec();
            noisy.extend((0..300_000).map(|_| noise()));
            survey_bytes(&dir, &noisy);
        }
        // A hole of 10 GiB, with a record at the end.
        let path = dir.path().join("file");
        fs::write(&path, &bytes).unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        file.set_len(10 << 30).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &bytes[4000.min(bytes.len() - 200)..], 9 << 30).unwrap();
        let found = find_logs(&path).unwrap().remove(0);
        let is_apache = found.kind == FileKind::ApacheLog;
        assert_eq!(content_of(&found).beyond.is_some(), is_apache, "a native record contains its position");
    }
}

/// After the reader has read a part of the file, the server writes beyond that part.
#[test]
fn writes_during_the_reading_of_a_segment_are_not_corruption() {
    let dir = TempDir::named("inspect-written");
    let mut writer = NativeLogWriter::new(dir.path(), 1, 4 << 20, || 42);
    for zxid in 1..=500 {
        writer.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    let path = writer.finish().unwrap().remove(0).path;
    let written = fs::read(&path).unwrap();
    assert!(written.iter().rposition(|byte| *byte != 0).unwrap() > 3 * WINDOW_BYTES, "it takes several windows");
    let read = |reader: &mut LogReader| match reader.read().unwrap() {
        Item::Txn(entry) => entry,
        other => panic!("{other:?}"),
    };
    for before in [1, 5, 100] {
        let mut reader = LogReader::open(&find_logs(&path).unwrap()[0]).unwrap().unwrap();
        let end = (0..before).map(|_| read(&mut reader).end).last().unwrap() as usize;
        let mut begun = written.clone();
        begun[end..].fill(0);
        fs::write(&path, begun).unwrap();
        let mut reader = LogReader::open(&find_logs(&path).unwrap()[0]).unwrap().unwrap();
        for _ in 0..before {
            drop(read(&mut reader));
        }
        fs::write(&path, &written).unwrap();
        let zxids: Vec<i64> = (before..500).map(|_| read(&mut reader).zxid.0).collect();
        assert_eq!(zxids, (before + 1..=500).collect::<Vec<_>>());
        assert_eq!(reader.read().unwrap(), Item::End);
    }
}

#[test]
fn a_missing_file_in_the_middle_is_corruption() {
    let dir = TempDir::named("inspect-missing");
    let mut writer = NativeLogWriter::new(dir.path(), 1, 0, || 42);
    for zxid in 1..=500 {
        writer.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    let written = writer.finish().unwrap();
    assert!(written.len() > 3);
    let check = || {
        let files = find_logs(dir.path()).unwrap();
        let found: u64 = files.iter().map(|file| content_of(file).transactions).sum();
        (found, Survey::of(&files, None).unwrap().is_corrupt)
    };
    assert_eq!(check(), (500, false));
    fs::remove_file(&written[1].path).unwrap();
    assert_eq!(check(), (500 - written[1].transactions, true));
}

/// Apache's log remains after ringkeeper has taken over, and the next segments were recycled.
#[test]
fn a_gap_between_apaches_log_and_the_first_segment_is_not_corruption() {
    let dir = TempDir::named("inspect-recycled");
    let mut apache = ApacheLogsWriter::new(dir.path());
    for zxid in 1..=5 {
        apache.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    apache.finish().unwrap();
    let mut native = NativeLogWriter::new(dir.path(), 7, 0, || 42);
    for zxid in 101..=105 {
        native.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    native.finish().unwrap();
    let files = find_logs(dir.path()).unwrap();
    let end = Survey::of(&files, None).unwrap();
    assert!(!end.is_corrupt && end.last == Some(Zxid(105)), "{:?}", end.findings);
    assert!(end.findings[0].what.ends_with("a start needs a snapshot of 0x64 or later"), "{:?}", end.findings);
    assert_eq!(zxids_for_conversion(&files).unwrap(), (1..=5).chain(101..=105).collect::<Vec<_>>());
    // A gap inside a log of either kind is damage.
    fs::remove_file(dir.path().join("log.1")).unwrap();
    let mut apache = ApacheLogsWriter::new(dir.path());
    for zxid in [1, 2, 4] {
        apache.append(Zxid(zxid), &payload(zxid)).unwrap();
    }
    apache.finish().unwrap();
    let found = zxids_for_conversion(&files);
    assert!(found.unwrap_err().to_string().contains("0x4 follows 0x2 here"));
}

fn zxids_for_conversion(files: &[LogFile]) -> Result<Vec<i64>, StorageError> {
    let mut survey = Survey::new(Purpose::Convert, None);
    let mut zxids = Vec::new();
    for file in files {
        survey.file(file, &mut |entry, _| {
            zxids.push(entry.zxid.0);
            Ok(Continue(()))
        })?;
    }
    survey.finish().map(|()| zxids)
}

/// A conversion or a backup would otherwise leave out Apache's transactions without a message.
#[test]
fn logs_of_servers_that_took_turns_are_read_in_the_order_of_their_transactions() {
    let epoch = 1 << 32;
    let dir = TempDir::named("inspect-turns");
    let native = |zxids: std::ops::RangeInclusive<i64>| {
        continue_log(dir.path(), zxids.map(|zxid| (Zxid(zxid), testing::payload(zxid))));
    };
    native(1..=100);
    let mut apache = ApacheLogsWriter::new(dir.path());
    for zxid in epoch + 1..=epoch + 50 {
        apache.append(Zxid(zxid), &testing::payload(zxid)).unwrap();
    }
    apache.finish().unwrap();
    native(2 * epoch + 1..=2 * epoch + 50);
    let files = find_logs(dir.path()).unwrap();
    let expected = (1..=100).chain(epoch + 1..=epoch + 50).chain(2 * epoch + 1..=2 * epoch + 50);
    assert!(zxids_for_conversion(&files).unwrap().into_iter().eq(expected));
    let end = Survey::of(&files, None).unwrap();
    assert_eq!(end.findings, []);
}

/// The segments after Apache's log were recycled, and the rest was converted, so the gap is in Apache's log.
#[test]
fn a_gap_before_a_converted_log_may_be_in_a_snapshot() {
    let dir = TempDir::named("inspect-converted");
    let write = |zxids: std::ops::RangeInclusive<i64>| {
        let mut apache = ApacheLogsWriter::new(dir.path());
        for zxid in zxids {
            apache.append(Zxid(zxid), &payload(zxid)).unwrap();
        }
        apache.finish().unwrap();
    };
    let check = || {
        let files = find_logs(dir.path()).unwrap();
        (Survey::of(&files, None).unwrap(), zxids_for_conversion(&files))
    };
    write(1..=5);
    write(101..=105);
    let (end, read) = check();
    assert!(!end.is_corrupt && end.findings.len() == 1 && read.is_ok(), "{:?} {read:?}", end.findings);
    assert!(end.findings[0].what.ends_with("a start needs a snapshot of 0x64 or later"), "{:?}", end.findings);

    // A server would not start on such a native log, so it is not written. From the gap on, it is.
    let native = TempDir::named("inspect-converted-native");
    let mut writer = NativeLogWriter::new(native.path(), 1, 0, || 42);
    writer.append(Zxid(5), &payload(5)).unwrap();
    let refused = writer.append(Zxid(101), &payload(101)).unwrap_err().to_string();
    assert!(
        refused.contains("Convert with --from 0x65,") && refused.contains("a snapshot of 0x64 or later"),
        "{refused}"
    );

    // A damaged record at the end of a file is certainly in no snapshot. 12 zeros follow it.
    let first = dir.path().join("log.1");
    let bytes = fs::read(&first).unwrap();
    fs::write(&first, &bytes[..bytes.len() - 12 - 3]).unwrap();
    let (end, read) = check();
    assert!(end.is_corrupt && read.is_err(), "{:?}", end.findings);
}
