//! The tests of an application, which call what `dunlin-sim` offers.

use std::time::Duration;

use dunlin_client::{Client, Error, Options};
use dunlin_sim::history::{Moment, Session};
use dunlin_sim::invariants::{
    AtMostOnce, Convergence, Linearizable, MonotonicReads, MonotonicWrites, NoLostWrite,
    ReadYourWrites, Violation, WritesFollowReads,
};
use dunlin_sim::{Cluster, Fault, Faults, Group, History, Local, Net, Noise, Result};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_counter_survives_a_crash() {
    let crash = Fault::crash(1).at(SECOND / 10).lasting(SECOND);
    let cluster = Cluster::new(3).replicas(3).time_limit(600 * SECOND);
    let cluster = cluster.seeds(0..1).faults(Faults::schedule([crash]));
    cluster.run(async |net| {
        let client = net.client().await?;
        let adders: Group<_> = net.spawn_each(3, |_| client.increment("sum", 1));
        assert_eq!(adders.join().await?.len(), 3);
        net.sleep(SECOND).await;
        net.note("all have added");
        net.healed().await;
        assert_eq!(client.get("sum").number().await?, Some(3));
        assert!(net.elapsed() >= SECOND);
        Ok(())
    });
}

#[test]
fn histories_are_judged() -> Result<(), Violation> {
    let history = History::<i64>::new();
    let session: Session<i64> = history.client("one");
    session.write("a", 1).done();
    session.compare_and_set("a", Some(1), Some(2)).done();
    session.compare_and_set("a", Some(1), None).refused();
    session.increment("sum", 1).returned(1);
    session.delete("a").failed();
    session.delete("b").unknown();
    let moment: Moment = history.now();
    session.read("a").returned(Some(2));
    history.check(Linearizable)?;
    history.check(AtMostOnce)?;
    history.check(MonotonicReads)?;
    history.check(MonotonicWrites)?;
    history.check(ReadYourWrites)?;
    history.check(WritesFollowReads)?;
    history.check(Convergence::after(moment))?;
    history.check(NoLostWrite::after(moment))?;
    session.read("a").returned(Some(1));
    let broken = history.check(Linearizable).expect_err("the 1 is gone");
    assert!(!broken.promise().is_empty() && !broken.what().is_empty());
    assert!(!broken.calls().is_empty());
    Ok(())
}

#[expect(dead_code, reason = "it would take long, and only has to compile")]
async fn trouble(net: Net, noise: Noise) -> Result {
    let faults = [
        Fault::new(Fault::crash_of_proposer().kind),
        Fault::pause(1),
        Fault::partition([1]),
        Fault::one_way([1]),
        Fault::noise(noise),
        Fault::slow_network(SECOND),
        Fault::slow_disk(1, SECOND),
        Fault::failing_disk(1),
        Fault::full_disk(1),
        Fault::rot(1),
        Fault::clock(1, -5),
        Fault::drift(1, -5),
    ];
    faults.into_iter().for_each(|fault| net.inject(fault));
    for switch in [Net::crash, Net::restart, Net::pause, Net::resume] {
        switch(&net, net.random() as usize);
    }
    let group = net.spawn_each(1, |_| async { Ok::<_, Error>(()) });
    let _: Vec<Result<(), dunlin_sim::Error>> = group.results().await;
    let cluster = Cluster::new(3).regions(["eu"]).faults(Faults::random());
    if let Err(failure) = cluster.try_run(async |_| Ok(())) {
        let _: String = failure.timeline.html();
    }
    let local = Local::start(1)?;
    let _: (Client, Options) = (local.client().await?, local.options());
    Ok(())
}
