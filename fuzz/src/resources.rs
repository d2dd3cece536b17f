//! Limits the memory and the processor time of one input.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

/// Memory that any input may take, in bytes.
const BASE_BYTES: usize = 4 << 20;
/// Further memory for each byte of an input, in bytes. Two bytes of TOML can make a table.
const BYTES_PER_BYTE: usize = 2_000;
/// Longest processor time of one input.
const TIME_MAX: Duration = Duration::from_secs(10);

thread_local! {
    static USED: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
    static ALLOWED: Cell<usize> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: Each call passes unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        USED.set(USED.get().saturating_add(layout.size()));
        PEAK.set(PEAK.get().max(USED.get()));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.set(USED.get().saturating_sub(layout.size()));
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("the clock is not negative")
}

/// Lets the current input take more memory.
pub fn allow(bytes: usize) {
    ALLOWED.set(ALLOWED.get() + bytes);
}

/// Panics if `check` takes too much memory or time for an input of this size.
pub fn bounded<T>(input_bytes: usize, check: impl FnOnce() -> T) {
    USED.set(0);
    PEAK.set(0);
    ALLOWED.set(BASE_BYTES + input_bytes * BYTES_PER_BYTE);
    let began: Duration = processor_time();
    check();
    let time: Duration = processor_time() - began;
    assert!(time <= TIME_MAX, "{input_bytes} bytes took {time:?}");
    assert!(PEAK.get() <= ALLOWED.get(), "{input_bytes} bytes took {} bytes", PEAK.get());
}
