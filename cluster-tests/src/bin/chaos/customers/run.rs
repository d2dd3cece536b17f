//! The course of a run: first answers, measurements, faults, and the recall of all conversations.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Metadata},
    os::unix::fs::{MetadataExt, chown},
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cluster_tests::Cluster;
use fleet_proto::v1::{Problem, node::State};
use rand::{RngExt, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use super::{
    faults::Fault,
    nodes::{API_PAUSE, NODES, poll},
    options::Options,
    record::{Channel, Conversation, Message},
    runtime::{Runtime, Traits},
    shop,
    verdict::{Verdict, median},
    world::World,
};
use crate::args::Args;

/// Pause between two looks at the record or at a file.
const LOCAL_PAUSE: Duration = Duration::from_millis(10);
/// Longest time between a message, or its acknowledgement, and the fault.
const AIM: Duration = Duration::from_secs(1);
/// Time without progress after which open messages count as unanswered. Telegram may take 60 s for
/// an attempt, and as long for its pause.
const SETTLING: Duration = Duration::from_secs(130);
/// Number of customers of each channel, if all of them write again after each fault.
const REGULARS: u64 = 3;
/// Longest wait after the deadline of a run.
const LATE_WAIT: Duration = Duration::from_secs(20);
/// Number of bots for which the pauses of waits are made. A look at more bots costs more.
const BOTS_PER_PAUSE: usize = 8;

pub struct Run<'a> {
    pub world: Arc<World>,
    pub cluster: Cluster,
    pub traits: Traits,
    pub channels: Vec<Channel>,
    pub faults: BTreeMap<Fault, u32>,
    /// Number of faults that have hit the node of each channel's agent.
    pub hits: BTreeMap<Channel, u32>,
    pub args: &'a Args,
    pub options: &'a Options,
    /// The time from which on all waits are short, so that a broken cluster cannot prolong a run.
    pub deadline: Option<Instant>,
    /// The customer who wrote last.
    customer: u64,
}

fn node_of(agent: &Value) -> Option<u32> {
    agent["placement"]["nodeDisplayName"].as_str()?.strip_prefix('n')?.parse().ok()
}

/// Returns whether an agent is ready, and another node has its HOME from after a time.
fn is_safe(agent: &Value, since: Instant) -> bool {
    let is_new = |copy: &Value| {
        let age_ms: u128 = copy["ageMs"].as_str().and_then(|it| it.parse().ok()).unwrap_or(0);
        age_ms < since.elapsed().as_millis() && copy["problem"].as_str().is_none_or(str::is_empty)
    };
    agent["state"] == "STATE_READY"
        && agent["homeCopies"].as_array().is_some_and(|copies| copies.iter().any(is_new))
}

impl<'a> Run<'a> {
    pub fn new(cluster: Cluster, args: &'a Args, options: &'a Options) -> Result<Self> {
        let mut traits: Traits = options.runtime.traits();
        if options.sick.is_none() && !options.soak && options.rate.unwrap_or(traits.rate) == 0 {
            traits.customers = REGULARS;
        }
        if options.guests.is_some() {
            traits.channels = &[Channel::Polling];
        }
        if options.is_bad_day() && matches!(options.runtime, Runtime::Openclaw) {
            traits.channels = &[Channel::Polling, Channel::Whatsapp];
        }
        let chosen: &[Channel] = &options.channels;
        let mut channels: Vec<Channel> =
            if chosen.is_empty() { traits.channels } else { chosen }.to_vec();
        if options.is_bad_day() {
            channels.extend((1..=options.nanobots).map(Channel::Nanobot));
            channels.extend([Channel::Web, Channel::Cloud]);
        }
        channels.sort();
        channels.dedup();
        Ok(Self {
            world: shop::open(&cluster, &traits, &channels, options)?,
            cluster,
            traits,
            channels,
            faults: BTreeMap::new(),
            hits: BTreeMap::new(),
            args,
            options,
            deadline: None,
            customer: 0,
        })
    }

    /// Performs the run. Fails if the cluster does not recover.
    pub fn perform(
        &mut self,
        rng: &mut ChaCha8Rng,
        torment: impl FnOnce(&mut Self, &mut ChaCha8Rng) -> Result<()>,
    ) -> Result<()> {
        self.await_safety(Instant::now())?;
        let mut standing: Vec<Problem> =
            self.wait("the status", API_PAUSE, || self.cluster.status())?.problems;
        standing.retain(|problem| !problem.subject.contains("/agents/"));
        self.world.watch_status(standing, self.cluster.status_reader());
        self.await_service()?;
        if self.options.measure > 0 {
            self.channels.iter().try_for_each(|channel| self.measure(*channel, rng))?;
        }
        let flow: Sender<()> = self.start_flow();
        torment(self, rng)?;
        drop(flow);
        self.settle();
        self.recall()
    }

    /// Shortens the limit of a wait to the time until the deadline.
    pub fn cap(&self, limit: Duration) -> Duration {
        let left = self.deadline.map(|it| it.saturating_duration_since(Instant::now()));
        left.map_or(limit, |left| limit.min(left.max(LATE_WAIT)))
    }

    pub fn wait<T>(
        &self,
        event: &str,
        pause: Duration,
        look: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        let limit: Duration = self.cap(self.traits.healing);
        let pause = pause * u32::try_from(self.channels.len().div_ceil(BOTS_PER_PAUSE))?;
        poll(limit, pause, look).with_context(|| format!("waited {limit:?} in vain for {event}"))
    }

    /// Returns the node of each channel's agent.
    pub fn placements(&self) -> Option<BTreeMap<Channel, u32>> {
        let agents: Vec<Value> = self.cluster.agents()?;
        let place = |channel: &Channel| {
            let name: String = format!("fleets/shop/agents/{}", channel.name());
            Some((*channel, node_of(agents.iter().find(|agent| agent["name"] == name)?)?))
        };
        self.channels.iter().map(place).collect()
    }

    /// Waits until the cluster can lose any node again.
    pub fn await_safety(&self, since: Instant) -> Result<()> {
        let serves = |agent: &&Value| {
            agent["name"].as_str().is_some_and(|name| name.starts_with("fleets/shop/"))
        };
        self.wait("active nodes, and ready agents with copies", API_PAUSE, || {
            (self.cluster.nodes()?.iter().all(|node| node.state() == State::Active && node.votes)
                && self.cluster.agents()?.iter().filter(serves).all(|agent| is_safe(agent, since)))
            .then_some(())
        })
    }

    /// Returns the verdict on each channel.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let judge = |channel: &Channel| {
            Verdict::new(&self.world.record(), *channel, self.traits.usual_wait, self.world.now())
        };
        self.channels.iter().map(judge).collect()
    }

    /// Returns the totals so far. Forgotten messages show only at the end of a run.
    pub fn totals(&self) -> String {
        let verdicts: Vec<Verdict> = self.verdicts();
        let sum = |count: fn(&Verdict) -> usize| verdicts.iter().map(count).sum::<usize>();
        format!(
            "{} messages, {} not answered yet, {} answered twice, {} error texts",
            sum(|it| it.sent),
            sum(|it| it.unanswered.len()),
            sum(|it| it.answered_twice),
            sum(|it| it.error_texts)
        )
    }

    /// Lets the next customer of each channel write, and returns the numbers of the messages.
    pub fn send_round(&mut self) -> Result<BTreeMap<Channel, usize>> {
        self.customer = self.customer % self.traits.customers + 1;
        let send = |it: &Channel| Ok((*it, self.world.send((*it, self.customer), false)?));
        self.channels.iter().map(send).collect()
    }

    /// Waits until each channel has answered a new message.
    pub fn await_service(&self) -> Result<()> {
        let first: usize = self.world.record().messages.len();
        let send = |channel: &Channel| self.world.send(self.tester(*channel), false);
        let numbers: Vec<usize> = self.channels.iter().map(send).collect::<Result<_>>()?;
        self.channels.iter().zip(numbers).try_for_each(|(channel, mut number)| {
            self.wait(&format!("an answer by {}", channel.name()), LOCAL_PAUSE, || {
                // A node that is cut off may refuse a sender that never repeats.
                let is_given_up: bool = self.world.record().messages[number].is_given_up;
                if is_given_up {
                    thread::sleep(API_PAUSE);
                    number = send(channel).ok()?;
                }
                self.world.record().has_served(*channel, first).then_some(())
            })
        })
    }

    /// Returns the conversation of the customer who writes only between faults.
    fn tester(&self, channel: Channel) -> Conversation {
        (channel, self.traits.customers + 1)
    }

    /// Lets customers write at a steady rate, until the returned value is dropped.
    fn start_flow(&self) -> Sender<()> {
        let (flow, ended): (Sender<()>, Receiver<()>) = mpsc::channel();
        let rate: u32 = self.options.rate.unwrap_or(self.traits.rate);
        let Some(round) = Duration::from_secs(60).checked_div(rate) else { return flow };
        let pause: Duration = round.div_f64(self.channels.len() as f64);
        let conversations: Vec<Conversation> = (1..=self.traits.customers)
            .flat_map(|customer| self.channels.iter().map(move |channel| (*channel, customer)))
            .collect();
        let world: Arc<World> = self.world.clone();
        thread::spawn(move || {
            for conversation in conversations.into_iter().cycle() {
                let is_due: bool = ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
                if !is_due || world.send(conversation, false).is_err() {
                    return;
                }
            }
        });
        flow
    }

    /// Prints how long acknowledgements take, and how soon a write during a turn is in the copy.
    fn measure(&self, channel: Channel, rng: &mut ChaCha8Rng) -> Result<()> {
        let mut acknowledgements: Vec<Duration> = Vec::new();
        let mut copies: Vec<Duration> = Vec::new();
        for _ in 0..self.options.measure {
            let node: u32 = self.wait("placements", API_PAUSE, || self.placements())?[&channel];
            let number: usize = self.world.send(self.tester(channel), false)?;
            acknowledgements.push(self.wait("an acknowledgement", LOCAL_PAUSE, || {
                self.world.record().messages[number].acknowledged_after
            })?);
            // The write follows the acknowledgement, so that nobody asks for its copy.
            thread::sleep(AIM.mul_f64(rng.random()));
            copies.push(self.time_copy(channel, node, &format!("mark-{number}"))?);
            self.wait("an answer", LOCAL_PAUSE, || {
                self.world.record().has_served(channel, number).then_some(())
            })?;
        }
        self.world.note(&format!("acknowledgements {acknowledgements:?}, copies {copies:?}"));
        println!(
            "{}, medians: acknowledged after {} ms; a write is in the copy after {} ms",
            channel.name(),
            median(acknowledgements).as_millis(),
            median(copies).as_millis()
        );
        Ok(())
    }

    /// Writes a file into an agent's HOME, and returns the time until a copy has the file.
    fn time_copy(&self, channel: Channel, node: u32, file: &str) -> Result<Duration> {
        let home: PathBuf = self.cluster.folder(node, "fleets").join(channel.agent());
        let owner: Metadata = fs::metadata(&home)?;
        fs::write(home.join(file), file)?;
        chown(home.join(file), Some(owner.uid()), Some(owner.gid()))?;
        let written: Instant = Instant::now();
        let copy: String = format!(".homes/{}/copy/{file}", channel.agent());
        let has_file = |keeper: u32| {
            let path: PathBuf = self.cluster.folder(keeper, "fleets").join(&copy);
            keeper != node && fs::read_to_string(path).is_ok_and(|content| content == file)
        };
        self.wait("a copy", LOCAL_PAUSE, || (1..=NODES).any(has_file).then(|| written.elapsed()))
    }

    /// Injects faults for as long as the arguments say. All kinds occur equally often.
    pub fn torment(&mut self, rng: &mut ChaCha8Rng) -> Result<()> {
        let (args, options): (&Args, &Options) = (self.args, self.options);
        let began: Instant = Instant::now();
        let only: &[Fault] = &options.only;
        let mut kinds: Vec<Fault> =
            if only.is_empty() { Fault::value_variants() } else { only }.to_vec();
        let mut count: u32 = 0;
        while !args.is_over(count, began) || self.world.record().messages.len() < options.messages {
            let turn: usize = count as usize % kinds.len();
            if turn == 0 {
                kinds.shuffle(rng);
            }
            self.strike(kinds[turn], None, rng)?;
            self.continue_all_chats()?;
            count += 1;
        }
        Ok(())
    }

    /// Injects one fault, by default on a node of this function's choice, and prints the totals.
    pub fn strike(&mut self, fault: Fault, node: Option<u32>, rng: &mut ChaCha8Rng) -> Result<()> {
        let earlier: u32 = self.faults.values().sum();
        *self.faults.entry(fault).or_default() += 1;
        let victim: String = if fault == Fault::Provider {
            let outcome: Result<()> = self.fail_provider();
            outcome.and(self.world.set_provider_failing(false))?;
            "the route".to_owned()
        } else if let Some(trouble) = fault.trouble() {
            self.fail_services(fault, trouble, node)?;
            "the services".to_owned()
        } else if fault == Fault::Blocked {
            self.block_bots()?;
            "a customer".to_owned()
        } else {
            format!("n{}", self.inject(fault, node, earlier as usize, rng)?)
        };
        let seconds: f64 = self.world.now().as_secs_f64();
        let totals: String = self.totals();
        eprintln!("{seconds:7.1} s  fault {}, {fault:?} of {victim}: {totals}", earlier + 1);
        Ok(())
    }

    /// Lets customers write until the first provider has got a call. A node pauses a provider that
    /// has failed, and must return to the provider.
    fn await_first_provider(&self) -> Result<()> {
        let before: usize = self.world.record().first_provider_calls;
        self.wait("a call to the first provider", AIM, || {
            self.await_service().ok()?;
            (self.world.record().first_provider_calls > before).then_some(())
        })
    }

    /// Lets the first provider fail for a while. No customer may read an error meanwhile.
    fn fail_provider(&self) -> Result<()> {
        let error_texts = || self.world.record().error_texts.values().sum::<usize>();
        self.await_first_provider()?;
        let before: usize = error_texts();
        self.world.set_provider_failing(true)?;
        self.await_first_provider()?;
        let sent: usize = self.world.record().messages.len();
        self.await_service()?;
        self.wait("the answers of the fallback", LOCAL_PAUSE, || {
            let is_done = |it: &Message| it.is_given_up || it.is_overdue || !it.answers.is_empty();
            self.world.record().messages[..sent].iter().all(is_done).then_some(())
        })?;
        ensure!(error_texts() == before, "customers read errors although the route has a fallback");
        Ok(())
    }

    /// Injects a fault just after a message, and waits for the recovery. Returns the node.
    fn inject(
        &mut self,
        fault: Fault,
        node: Option<u32>,
        count: usize,
        rng: &mut ChaCha8Rng,
    ) -> Result<u32> {
        let placements: BTreeMap<Channel, u32> =
            self.wait("placements", API_PAUSE, || self.placements())?;
        let target: Channel = self.channels[count % self.channels.len()];
        // Some faults hit a node that may be only keeper, entry or leader, and some end early.
        let varies: bool = self.options.only.is_empty() && !self.options.is_bad_day();
        let is_anywhere: bool = varies && rng.random_ratio(1, 4);
        let is_brief: bool = varies && rng.random_ratio(1, 4);
        let node: u32 = match node {
            Some(node) => node,
            None if is_anywhere => rng.random_range(1..=NODES),
            None => placements[&target],
        };
        let has_agents: bool = placements.values().any(|own| *own == node);

        let on_node = placements.iter().find(|(_, own)| **own == node).map(|(it, _)| *it);
        let target = on_node.filter(|_| placements[&target] != node).unwrap_or(target);
        let number: usize = self.send_round()?[&target];
        // A slow agent would otherwise never be hit between its acknowledgement and its answer.
        if rng.random_ratio(2, 3) {
            let acknowledgement = || self.world.record().messages[number].acknowledged_after;
            poll(self.traits.usual_wait, LOCAL_PAUSE, acknowledgement);
        }
        // The square favours the first moments, in which no regular copy has the message yet.
        thread::sleep(AIM.mul_f64(rng.random::<f64>().powi(2)));
        self.begin(fault, node, &placements)?;

        let fence: Duration = self.args.profile.of_cluster().1;
        let lasts: bool = fault.moves_agents() && !is_brief && !is_anywhere && has_agents;
        let mut served: Result<()> = Ok(());
        if lasts {
            // The node stays away, because its HOMEs could otherwise make up for an old copy.
            served = self.await_departure(node).and_then(|()| self.await_service());
        } else if fault.moves_agents() {
            thread::sleep(fence.mul_f64(rng.random_range(0.05..1.5)));
        }
        fault.end(&mut self.cluster, node)?;
        let ended: Instant = Instant::now();
        self.world.note(&format!("fault {fault:?} of n{node} has ended"));
        served?;
        if !lasts {
            self.await_service()?;
        }
        self.await_safety(ended)?;
        Ok(node)
    }

    /// Begins the fault of a node, and counts it for the node's bots.
    pub fn begin(
        &mut self,
        fault: Fault,
        node: u32,
        placements: &BTreeMap<Channel, u32>,
    ) -> Result<()> {
        self.world.note(&format!("fault {fault:?} of n{node} begins; agents: {placements:?}"));
        fault.begin(&mut self.cluster, node, self.options.keep_page_cache)?;
        self.count_hits(node, placements);
        Ok(())
    }

    pub fn count_hits(&mut self, node: u32, placements: &BTreeMap<Channel, u32>) {
        for (channel, _) in placements.iter().filter(|(_, own)| **own == node) {
            *self.hits.entry(*channel).or_default() += 1;
        }
    }

    pub fn await_departure(&self, node: u32) -> Result<()> {
        self.wait(&format!("the agents to leave n{node}"), API_PAUSE, || {
            self.placements()?.values().all(|own| *own != node).then_some(())
        })
    }

    /// Waits for the messages so far, for as long as the number of open ones falls.
    pub fn settle(&self) {
        let sent: usize = self.world.record().messages.len();
        let mut open: usize = usize::MAX;
        while open > 0 {
            let fewer = || Some(self.world.record().open(sent).count()).filter(|now| *now < open);
            open = poll(self.cap(SETTLING), API_PAUSE, fewer).unwrap_or(0);
        }
        self.world.record().open(sent).for_each(|it| it.is_overdue = true);
    }

    /// Lets every customer so far write again, because a fault can leave a chat unreadable.
    fn continue_all_chats(&self) -> Result<()> {
        // In a steady flow, each customer writes again anyway.
        if self.options.rate.unwrap_or(self.traits.rate) > 0 {
            return Ok(());
        }
        self.settle();
        let chats: BTreeSet<Conversation> =
            self.world.record().messages.iter().map(|it| it.conversation).collect();
        for chat in chats {
            self.world.send(chat, false)?;
        }
        self.settle();
        Ok(())
    }

    /// Asks each conversation for the messages that it remembers.
    fn recall(&self) -> Result<()> {
        let customers: BTreeSet<u64> =
            self.world.record().messages.iter().map(|it| it.conversation.1).collect();
        let mut channels = self.channels.clone();
        let mut silent: Vec<Conversation> = Vec::new();
        for customer in customers {
            for channel in &channels {
                self.world.send((*channel, customer), true)?;
            }
            let has_recalled =
                |it: &Channel| self.world.record().recalled.contains_key(&(*it, customer));
            poll(self.cap(self.traits.healing), LOCAL_PAUSE, || {
                channels.iter().all(has_recalled).then_some(())
            });
            // One silent bot must not hide the losses of the others.
            silent.extend(channels.extract_if(.., |it| !has_recalled(it)).map(|it| (it, customer)));
        }
        ensure!(silent.is_empty(), "waited in vain for the recall of {silent:?}");
        Ok(())
    }
}
