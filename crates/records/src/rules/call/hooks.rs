//! All that `rules/key` uses of the rules for calls. `tests/tidy.rs` checks that, and that the list doesn't grow.
//!
//! A call, a step and an item are records too, so the commands on a key also reach them. A reader who wants to know about plain
//! keys can skip every use of a hook: for a record without such a role, it changes nothing, refuses nothing and finds nothing.

// A new attempt.
pub(crate) use super::roles::assign as assign_role;
pub(crate) use super::roles::carry_over as carry_role_over;
pub(crate) use super::steps::is_listed as is_listed_step;
pub(crate) use super::waits::add_wakes;

// Whether a failed attempt may be repeated.
pub(crate) use super::calls::is_step_of_call;
pub(crate) use super::calls::runs_at as call_runs_at;
pub(crate) use super::calls::stuck;
pub(crate) use super::checks::last_acted;
pub(crate) use super::optional::is_superseded;
pub(crate) use super::steps::awaits_first_run;
pub(crate) use super::steps::is_held_in_vain;
pub(crate) use super::steps::is_unsent;
pub(crate) use super::steps::settles_after_ms;

// An owner's commands.
pub(crate) use super::calls::outlasts_failure;
pub(crate) use super::checks::Finding;
pub(crate) use super::checks::never_ran;
pub(crate) use super::items::check_begin as check_item_may_begin;
pub(crate) use super::released::keep as keep_released_step;
pub(crate) use super::steps::is_optional as is_optional_step;

// Outcomes, also late ones.
pub(crate) use super::calls::complete as complete_call;
pub(crate) use super::checks::note_lost_success;
pub(crate) use super::correction::used_old_value;
pub(crate) use super::late_step::attach as attach_late_step;
pub(crate) use super::path::check_result as check_path;
pub(crate) use super::steps::check_finished as check_steps_finished;
pub(crate) use super::steps::is_needed as is_needed_step;

// Verdicts.
pub(crate) use super::calls::edit as edit_call;
pub(crate) use super::links::awaits_inner_call;
pub(crate) use super::released::relist as relist_released_step;
pub(crate) use super::released::reopened as reopened_step;
pub(crate) use super::verdicts::check_no_effect;
pub(crate) use super::verdicts::stays_queued;

// Cancellations.
pub(crate) use super::call_schedule::schedule as schedule_call;
pub(crate) use super::calls::is_idle as is_idle_call;
pub(crate) use super::steps::has_finished_one as has_finished_step;
