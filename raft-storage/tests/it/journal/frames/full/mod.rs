//! Torn writes and corruption at many positions.

use super::*;

/// The power fails during a write, and any of the sectors that it changed reached the disk. Then the log is as it was
/// before that write, or as after.
#[test]
fn a_torn_write_is_there_as_a_whole_or_not_at_all() {
    let (mut kept, mut lost, mut begun) = (0, 0, 0);
    for seed in 0..6 {
        let mut dice = Dice::new(seed, 77);
        let mut dir = tempfile::tempdir().unwrap();
        let (mut storage, mut memory, mut seq) = (open(dir.path()).unwrap(), MemoryStorage::new(), 0);
        for step in 0..330 {
            let batch = any_batch(&mut dice, &mut memory, &mut seq);
            if step % 11 != 10 {
                storage.write(&batch).unwrap();
                memory.write(&batch).unwrap();
                continue;
            }
            let before = contents(&mut memory);
            let copy = tempfile::tempdir().unwrap();
            let old = settled_images(dir.path());
            let mark = fs::read(dir.path().join("meta/MARK")).unwrap();
            storage.write(&batch).unwrap();
            copy_dir(dir.path(), copy.path());
            fs::write(copy.path().join("meta/MARK"), mark).unwrap();
            drop(storage);
            begun += u64::from(tear(&mut dice, &old, copy.path()));
            dir = copy;
            storage = open(dir.path()).unwrap();
            let found = contents(&mut storage);
            let mut after = MemoryStorage::new();
            std::mem::swap(&mut after, &mut memory);
            if found == before {
                lost += 1;
                // Go on from there.
                memory = after;
            } else {
                after.write(&batch).unwrap();
                assert_eq!(found, contents(&mut after), "seed {seed}, step {step}");
                memory = after;
                kept += 1;
            }
        }
        assert_eq!(contents(&mut storage), contents(&mut memory));
    }
    assert!(kept >= 10 && lost >= 10 && begun >= 5, "kept {kept}, lost {lost}, begun segments {begun}");
}

/// The segments, once none is being prepared: when their names are the same twice.
fn settled_images(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let names = |images: &[(PathBuf, Vec<u8>)]| images.iter().map(|(path, _)| path.clone()).collect::<Vec<_>>();
    let mut before = images(dir);
    loop {
        std::thread::sleep(std::time::Duration::from_millis(20));
        let now = images(dir);
        if names(&now) == names(&before) {
            return now;
        }
        before = now;
    }
}

/// Puts back some of the sectors that have changed since `old`. Returns whether a segment was begun since then.
fn tear(dice: &mut Dice, old: &[(PathBuf, Vec<u8>)], dir: &Path) -> bool {
    const SECTOR: usize = 512;
    let mut begins = false;
    let all = dice.pick(4);
    // The next segment is prepared, perhaps from an obsolete one, only when the write is durable. So at the time of the
    // power failure that has not happened: undo it.
    let is_old = |path: &Path| old.iter().any(|(old, _)| old.file_name() == path.file_name());
    images(dir).iter().filter(|(path, _)| !is_old(path)).for_each(|(path, _)| fs::remove_file(path).unwrap());
    for (path, image) in old {
        let path = dir.join(path.file_name().unwrap());
        if !path.exists() {
            fs::write(path, image).unwrap();
        }
    }
    for (path, image) in images(dir) {
        let name = path.file_name();
        let Some((_, before)) = old.iter().find(|(old, _)| old.file_name() == name) else { continue };
        let mut torn = image.clone();
        for (now, before) in torn.chunks_mut(SECTOR).zip(before.chunks(SECTOR)) {
            if now != before && (all == 0 || all > 1 && dice.chance(1, 2)) {
                now.copy_from_slice(before);
            }
        }
        begins |= image[..SECTOR] != before[..SECTOR];
        fs::write(path, torn).unwrap();
    }
    begins
}

/// Whatever bit is damaged: the log is refused, or nothing is lost.
#[test]
fn damage_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut dice, mut seq) = (Dice::new(5, 78), 0);
    let (mut storage, mut memory) = (open(dir.path()).unwrap(), MemoryStorage::new());
    for _ in 0..60 {
        let batch = any_batch(&mut dice, &mut memory, &mut seq);
        storage.write(&batch).unwrap();
        memory.write(&batch).unwrap();
    }
    storage.write(&[(GroupId(3), any_write(&mut dice, &memory.recover(GroupId(3)).unwrap(), 999))]).unwrap();
    let whole = contents(&mut storage);
    drop(storage);
    forget_mark(dir.path());
    let (mut refused, mut unharmed) = (0, 0);
    for _ in 0..400 {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let files = images(copy.path());
        let (path, mut image) = files[dice.pick(files.len())].clone();
        let at = dice.pick(image.len());
        image[at] ^= 1 << dice.pick(8);
        fs::write(path, image).unwrap();
        match open(copy.path()) {
            Ok(mut storage) => {
                assert!(contents(&mut storage) == whole, "byte {at}: something was lost without a word");
                unharmed += 1;
            }
            Err(StorageError::Damaged { .. } | StorageError::Record { .. } | StorageError::Gap { .. }) => refused += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(refused > 50 && unharmed > 10, "refused {refused}, unharmed {unharmed}");
}

/// The last frame was acknowledged, and may hold a vote. That goes for a frame of any size, wherever it lies in its
/// sectors, and however little of it is not zero.
#[test]
fn a_flipped_bit_in_the_last_frame_is_refused() {
    let hard_state = Some(HardState { current_term: Term(2), voted_for: Some(NodeId(1)) });
    let votes = (0..512).step_by(24).map(|before| (before, Write { hard_state, ..append(2, 2, &[]).1 }));
    for (before, last) in votes.chain([(0, append(2, 1, &[&vec![7; 5 << 20]]).1)]) {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut image) = ending_with(dir.path(), before, last);
        let last = image.iter_mut().rfind(|byte| **byte != 0).unwrap();
        *last &= *last - 1;
        assert_refused_for_a_bit(dir.path(), &path, &image);
    }
}
