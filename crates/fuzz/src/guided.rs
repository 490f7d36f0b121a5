//! The engine of `scripts/fuzz`: libFuzzer, run inside the test so that a target can use its crate's private items.
#![allow(unsafe_code, reason = "libFuzzer has only a C interface for this")]

use std::{
    cell::Cell,
    env,
    ffi::{CString, c_char, c_int},
    fs,
    path::PathBuf,
    ptr,
};

use crate::Target;

type Feed<'a> = &'a mut dyn FnMut(&[u8]);

thread_local! {
    /// Points to the `Feed` of the running target. libFuzzer's callback has no argument for it.
    static FEED: Cell<*mut ()> = const { Cell::new(ptr::null_mut()) };
}

unsafe extern "C" {
    fn LLVMFuzzerTestOneInput(data: *const u8, size: usize) -> c_int;
    fn LLVMFuzzerRunDriver(
        count: *mut c_int,
        arguments: *mut *const *const c_char,
        callback: unsafe extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
}

libfuzzer_sys::fuzz_target!(
    // The default hook lets a panic unwind to where the input is printed.
    init: drop(std::panic::take_hook()),
    |input: &[u8]| {
        // SAFETY: only the driver calls this, on the thread of `run` and while its `feed` is alive and otherwise unused.
        let feed = unsafe { &mut *FEED.get().cast::<Feed<'_>>() };
        feed(input);
    }
);

pub(crate) fn run(
    target: &Target,
    pool: Vec<Vec<u8>>,
    mend: &dyn Fn(&mut Vec<u8>),
    takes: &mut dyn FnMut(&[u8]) -> bool,
) {
    let variable = |name| env::var(name).expect("scripts/fuzz sets it");
    let corpus = PathBuf::from(variable("SEMEL_FUZZ_CORPUS")).join(target.name);
    fs::create_dir_all(&corpus).expect("a directory for the corpus");
    for (index, input) in pool.iter().enumerate() {
        fs::write(corpus.join(format!("start-{index}")), input).expect("a file in the corpus");
    }
    let escaped = |word: &str| word.bytes().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    let words: String = target.words.iter().map(|word| format!("\"{}\"\n", escaped(word))).collect();
    let dictionary = corpus.with_extension("dict");
    fs::write(&dictionary, words + "\n").expect("a file for the words");

    let arguments = [
        target.name.to_owned(),
        format!("-seed={}", crate::seed() as u32),
        format!("-max_total_time={}", variable("SEMEL_FUZZ_S")),
        format!("-dict={}", dictionary.display()),
        format!("-artifact_prefix={}-", corpus.display()),
        "-verbosity=0".to_owned(),
        "-print_funcs=0".to_owned(),
        "-print_final_stats=1".to_owned(),
        corpus.display().to_string(),
    ];
    let arguments = arguments.map(|argument| CString::new(argument).expect("no argument has a NUL"));
    let pointers: Vec<_> = arguments.iter().map(|argument| argument.as_ptr()).chain([ptr::null()]).collect();
    let mut feed: Feed<'_> = &mut |input| {
        let mut input = input.to_vec();
        // Some inputs keep their wrong checksum. The choice depends on the input alone, so that coverage is repeatable.
        if input.iter().fold(0, |sum, byte| sum ^ byte) % 8 != 0 {
            mend(&mut input);
        }
        takes(&input);
    };
    FEED.set((&raw mut feed).cast());
    // SAFETY: the arguments are as `main` would get them, and they outlive the call.
    let status =
        unsafe { LLVMFuzzerRunDriver(&mut (arguments.len() as c_int), &mut pointers.as_ptr(), LLVMFuzzerTestOneInput) };
    assert_eq!(status, 0, "libFuzzer could not run {}", target.name);
}
