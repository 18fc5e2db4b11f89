//! Single stories of a command. `troubles` plays drawn ones in the model of `world`.

mod troubles;
mod world;

use rumormill_base::time::Time;

use crate::{
    Action, Aftermath, Awaited, DEADLINES, Event, Failure, Found, Job, Limit, Line, Means,
    Restarts, ScriptOrder, ScriptPhase, Scripts, Settings, Signal, Standing, Stop, Supervisor,
    Then, Wait,
};

const FOREGROUND: Settings =
    Settings { timeout: None, restarts: Restarts::Never, follows: false, deadlines: DEADLINES };

fn seconds(count: u64) -> Time {
    Time::from_millis(1_000 * count)
}

/// A command with one script.
struct Story {
    supervisor: Supervisor,
    now: Time,
}

impl Story {
    /// Its node has just been started.
    fn running(settings: Settings) -> Story {
        let mut story =
            Story { supervisor: Supervisor::new(settings, &mut Vec::new()), now: Time::ZERO };
        story.tell(Event::Prepared(Scripts::Children(1)));
        story.tell(Event::ScriptsStarted);
        story.begin_training();
        story
    }

    fn begin_training(&mut self) {
        self.tell(Event::TrainingBegan);
        assert_eq!(self.tell(Event::Found(Found::Run)), [Action::Run(Job::RunNode)]);
    }

    fn tell(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.supervisor.handle(event, self.now, &mut actions);
        actions
    }

    fn stand(&mut self, script: ScriptPhase, has_voters: bool) {
        self.tell(Event::Node(Standing {
            script,
            has_voters,
            has_neighbor: has_voters,
            ..Standing::default()
        }));
    }

    /// Lets time pass until the supervisor does more than talk. Returns the seconds, and what it does.
    fn wait(&mut self) -> (u64, Action) {
        let since = self.now;
        loop {
            self.now = self.supervisor.due().expect("the wait has a limit");
            let actions = self.tell(Event::Wake);
            if let Some(action) =
                actions.into_iter().find(|action| !matches!(action, Action::Say(_)))
            {
                return (self.now.since(since).as_secs_f64() as u64, action);
            }
        }
    }

    /// The script exits with this code after its last training. Returns what follows the report.
    fn end(&mut self, code: u8) -> Vec<Action> {
        self.tell(Event::ScriptExited { number: 0, code });
        self.tell(Event::NodeEnded { code: 0, stuck: Vec::new() });
        self.tell(Event::NoTraining { stuck: Vec::new() });
        self.tell(Event::Reported(Aftermath::default()))
    }
}

#[test]
fn a_script_waits_briefly_for_voters_that_are_away_and_long_for_those_that_are_there() {
    use ScriptOrder::{GoOnAlone, KeepWeights, StartAlone};
    for (phase, has_met, has_voters, waited, order) in [
        (ScriptPhase::Starting, false, false, 15, StartAlone),
        (ScriptPhase::Starting, true, true, 600, StartAlone),
        (ScriptPhase::AwaitsRound, true, false, 30, GoOnAlone),
        (ScriptPhase::AwaitsRound, true, true, 600, GoOnAlone),
        (ScriptPhase::AwaitsEnd, true, false, 30, KeepWeights),
        (ScriptPhase::Exiting, true, false, 120, KeepWeights),
        (ScriptPhase::Exiting, false, false, 2, KeepWeights),
    ] {
        let mut story = Story::running(FOREGROUND);
        story.stand(phase, has_met);
        story.stand(phase, has_voters);
        assert_eq!(
            story.wait(),
            (waited, Action::Order(order)),
            "{phase:?} {has_met} {has_voters}"
        );
    }
}

#[test]
fn a_run_that_stands_still_names_its_limit() {
    let mut story = Story::running(FOREGROUND);
    story.tell(Event::Node(Standing::default()));
    let stalling = Standing { stall_limit: Some(seconds(900)), ..Standing::default() };
    let wait =
        Wait { on: Awaited::Progress, until: Limit::Silence(seconds(900)), then: Then::Stalled };
    assert_eq!(story.tell(Event::Node(stalling)), [Action::Say(Line::Waiting(wait))]);
    assert_eq!(story.tell(Event::Node(stalling)), []);
}

#[test]
fn a_long_wait_for_founders_uses_up_none_of_the_wait_for_the_first_round() {
    let mut story = Story::running(FOREGROUND);
    let starting = Standing { script: ScriptPhase::Starting, ..Standing::default() };
    story.tell(Event::Node(Standing { awaits_founders: true, ..starting }));
    assert_eq!((story.supervisor.waiting().on, story.supervisor.due()), (Awaited::Founders, None));
    story.now = seconds(3_600);
    assert_eq!(story.tell(Event::Node(starting)), []);
    assert_eq!(story.wait().0, 15);
}

#[test]
fn a_script_that_has_trained_alone_does_not_wait_for_founders_at_its_end() {
    let mut story = Story::running(FOREGROUND);
    let exiting = Standing { script: ScriptPhase::Exiting, ..Standing::default() };
    for second in 0..100 {
        story.now = seconds(second);
        story.tell(Event::Node(Standing { awaits_founders: true, has_neighbor: true, ..exiting }));
    }
    assert_eq!(story.wait(), (21, Action::Order(ScriptOrder::KeepWeights)));
}

#[test]
fn a_script_in_the_background_restarts_even_if_it_crashes_before_its_nodes_first_report() {
    let mut story = Story::running(Settings { restarts: Restarts::OnceStarted, ..FOREGROUND });
    assert_eq!(story.end(1), [Action::Say(Line::Restart { code: 1, pause: seconds(1) })]);
}

#[test]
fn a_script_that_catches_a_signal_gets_a_run_for_its_next_training() {
    let mut story = Story::running(FOREGROUND);
    assert_eq!(story.tell(Event::Signal(Signal::Interrupt)), [Action::Forward(Signal::Interrupt)]);
    let ended = Event::NodeEnded { code: 0, stuck: Vec::new() };
    assert_eq!(story.tell(ended), [Action::Run(Job::OpenTraining)]);
    story.begin_training();
}

#[test]
fn an_error_between_trainings_is_printed_before_the_script_is_waited_for() {
    let mut story = Story::running(FOREGROUND);
    story.tell(Event::NodeEnded { code: 0, stuck: Vec::new() });
    let failure =
        Failure { message: "too large".into(), code: 1, is_superseded: false, stuck: Vec::new() };
    let expected =
        [Action::Say(Line::Error("too large".into())), Action::EndScript(0, Means::HangUp)];
    assert_eq!(story.tell(Event::Failed(failure)), expected);
}

#[test]
fn no_later_training_undoes_a_disagreement_but_one_undoes_a_divergence() {
    for (first, last) in [(3, 3), (6, 0)] {
        let mut story = Story::running(FOREGROUND);
        story.tell(Event::NodeEnded { code: first, stuck: Vec::new() });
        story.begin_training();
        assert_eq!(story.end(0), [Action::Exit(last)]);
    }
}

#[test]
fn the_timeout_counts_from_the_start_through_all_trainings_and_restarts() {
    let settings =
        Settings { timeout: Some(seconds(100)), restarts: Restarts::After(2), ..FOREGROUND };
    let mut story = Story::running(settings);
    story.now = seconds(70);
    story.tell(Event::NodeEnded { code: 0, stuck: Vec::new() });
    story.begin_training();
    assert_eq!(story.wait(), (30, Action::StopNode(Stop::TimeUp)));

    let mut story = Story::running(settings);
    story.end(1);
    assert_eq!(
        story.wait(),
        (4, Action::StartAgain { crashes: Some(3), time_left: Some(seconds(96)) })
    );
}

#[test]
fn a_member_in_the_background_gives_up_after_five_crashes_in_a_row() {
    let mut story = Story::running(Settings { restarts: Restarts::After(4), ..FOREGROUND });
    let line = Line::GivenUp { code: 9, crashes: Some(5) };
    assert_eq!(story.end(9), [Action::Say(line), Action::Exit(6)]);

    let mut story = Story::running(Settings { restarts: Restarts::After(4), ..FOREGROUND });
    story.now = seconds(3_600);
    assert_eq!(story.end(9), [Action::Say(Line::Restart { code: 9, pause: seconds(1) })]);
}
