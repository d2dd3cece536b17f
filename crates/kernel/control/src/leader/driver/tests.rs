use super::*;

const SECOND: Duration = Duration::from_secs(1);
const RHYTHM: Rhythm =
    Rhythm::new("test", &[Topic::Nodes]).with_pause(SECOND).stretched(10, FULL_PASS);

async fn rest(duty: &mut Duty, next: Next) -> Duration {
    let began = Instant::now();
    duty.rest(next).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_loop_wakes_for_its_topics_its_deadline_and_once_a_minute() {
    let driver = Driver::new(Watchdog::default());
    let mut duty = driver.add(RHYTHM);
    for (topic, pause) in
        [(Topic::Nodes, SECOND), (Topic::Tasks, FULL_PASS), (Topic::Unknown, SECOND)]
    {
        driver.wake(&[topic]);
        assert_eq!(rest(&mut duty, Next::Change).await, pause, "{topic:?}");
    }
    driver.wake(&[Topic::Nodes]);
    assert_eq!(rest(&mut duty, Next::Deadline(SECOND / 4)).await, SECOND / 4);
    duty.fail("no");
    assert_eq!(rest(&mut duty, Next::Change).await, RETRY);
}

#[tokio::test(start_paused = true)]
async fn work_stretches_the_pause_and_waiting_does_not() {
    let mut duty = Driver::new(Watchdog::default()).add(RHYTHM);
    sleep(SECOND).await;
    duty.wait(sleep(3 * SECOND)).await;
    assert_eq!(rest(&mut duty, Next::Poll(SECOND)).await, 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_long_step_hangs_only_after_its_extra_time() {
    let driver = Driver::new(Watchdog::default());
    let step = async {
        sleep(2 * STEP_MAX).await;
        assert_eq!(driver.troubles(), []);
        sleep(SECOND).await;
        assert_eq!(driver.troubles(), [("test", Trouble::Hangs)]);
    };
    driver.add(RHYTHM).wait_long(STEP_MAX, step).await;
}
