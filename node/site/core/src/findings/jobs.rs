//! The findings of `godwit health` about this site's jobs.

use godwit_api::view::Problem;
use godwit_options::clock::now;

use crate::context::SiteContext;
use crate::lifecycle::jobs::is_job;
use crate::snapshot::Snapshot;

impl Snapshot {
    /// Notes on the runs that block their job's next time, and on the updates that wait for a run or have failed after it.
    pub fn judge_jobs(&self, context: &SiteContext) -> Vec<Problem> {
        let jobs = self.state.containers_of(&self.me).filter(|(id, _)| is_job(&self.state, id));
        let blocking = jobs.filter_map(|(id, _)| {
            let (log, name, short) = (context.runtime.job_logs().get(*id)?, self.history.container(id), id.short());
            let [ran, due] = [now().since(log.open_run()?.started), log.blocked_for(now())?].map(|span| span.0 / 1000);
            Some(Problem {
                problem: format!(
                    "the run of {name} blocks the next one: it has taken {ran} s, and the next was due {due} s ago"
                ),
                remedy: Some(format!(
                    "see `godwit logs {short}`; `godwit update --run-timeout` limits this run and later ones"
                )),
            })
        });
        let updates = context.waiting_revisions.all().into_iter().map(|(id, waiting)| {
            let (state, remedy) = match waiting.failure {
                Some(why) => (format!("has failed after its run: {why}"), "repeat the update".to_owned()),
                None => (
                    "waits for the end of its run".to_owned(),
                    format!("wait, or cancel it with `godwit rollback {}`", id.short()),
                ),
            };
            Problem { problem: format!("the update of {} {state}", self.history.container(&id)), remedy: Some(remedy) }
        });
        blocking.chain(updates).collect()
    }
}
