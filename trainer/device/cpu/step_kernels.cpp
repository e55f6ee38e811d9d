// The step's small work as host tasks.
#include <chrono>
#include <cmath>
#include <cstddef>
#include <utility>

#include "core/system/host_clock.h"
#include "trainer/device/cpu/kernels.h"

namespace lockstep::trainer {

namespace {

void open(StepScalars* scalars, const StepOpening& opening, Stream& stream) {
  stream.host([=] { open_step(*scalars, opening); });
}

void set_position(std::int64_t* position, std::int64_t value, Stream& stream) {
  stream.host([=] { *position = value; });
}

void begin_tail(StepTail* tail, const StepScalars* scalars, bool first, Stream& stream) {
  stream.host([=] { *tail = {0, first ? scalars->asks : 0.0f}; });
}

void set_weight(LossWeight* stored, const LossWeight& weight, const StepScalars* scalars, Stream& stream) {
  stream.host([=] { open_weight(*stored, weight, *scalars); });
}

void add_weighted(float* sum, const LossWeight* weight, Stream& stream) {
  stream.host([=] { *sum += weight->reported * weight->loss; });
}

void unscale(FlatSpan gradients, const StepScalars* scalars, Stream& stream) {
  stream.host([=] {
    for (float& gradient : gradients.as<float>()) gradient /= scalars->loss_scale;
  });
}

void poison(StepTail* tail, const std::int64_t* nonfinite, Stream& stream) {
  stream.host([=] {
    if (*nonfinite != 0) tail->loss += kUnsentGradients;
  });
}

std::int64_t now_ns() {
  return std::chrono::duration_cast<std::chrono::nanoseconds>(host_time().time_since_epoch()).count();
}

void begin_wait(StepScalars* scalars, Stream& stream) {
  stream.host([=] { scalars->wait_began_ns = now_ns(); });
}

void end_wait(StepScalars* scalars, Stream& stream) {
  stream.host([=] { add_wait(*scalars, now_ns()); });
}

void end_phase(StepScalars* scalars, StepPhase ended, Stream& stream) {
  stream.host([=] { add_phase(*scalars, ended, now_ns()); });
}

void finish(StepScalars* scalars, const double* squares, const StepTail* tail,
            const Confirmation* /*confirmation*/, const StepRule& rule, Stream& stream) {
  stream.host([=] { finish_step(*scalars, std::sqrt(squares[0] + squares[1]), *tail, rule); });
}

void update_state(FlatSpan state, FlatSpan statistics, FlatSpan shares, const StepScalars* scalars,
                  Stream& stream) {
  stream.host([=] {
    if (scalars->skip != kSkipNone) return;
    const auto running = state.as<float>(), fresh = statistics.as<float>(), share = shares.as<float>();
    for (std::size_t i = 0; i < running.size(); ++i)
      running[i] = (1.0f - share[i]) * running[i] + share[i] * (fresh[i] * scalars->mean);
  });
}

void update_average(FlatSpan average, FlatSpan values, const EmaRule& rule, const StepScalars* scalars,
                    Stream& stream) {
  stream.host([=] {
    if (scalars->skip != kSkipNone) return;
    const float keep = rule.decay_in(scalars->step);
    const auto kept = average.as<float>(), fresh = values.as<float>();
    for (std::size_t i = 0; i < kept.size(); ++i) kept[i] = keep * kept[i] + (1.0f - keep) * fresh[i];
  });
}

void count_applied(AppliedUpdates* applied, const StepScalars* scalars, Stream& stream) {
  stream.host([=] { count_update(*applied, *scalars); });
}

void report(StepTail* tail, const StepScalars* scalars, Stream& stream) {
  stream.host([=] { report_skip(*tail, *scalars); });
}

void agree(StepScalars* scalars, const StepTail* tail, float mean, Stream& stream) {
  stream.host([=] { agree_step(*scalars, *tail, mean); });
}

void mix_values(FlatSpan values, FlatSpan mixed, float keep, const StepScalars* scalars, Stream& stream) {
  stream.host([=] {
    if (scalars->skip == kSkipNonfinite) return;
    const auto own = values.as<float>(), fresh = mixed.as<float>();
    for (std::size_t i = 0; i < own.size(); ++i)
      own[i] = keep == 0 ? fresh[i] : own[i] + (1.0f - keep) * (fresh[i] - own[i]);  // equal ones stay
  });
}

void read(const StepScalars* scalars, StepScalars* host, Stream& stream) {
  stream.host([=] { *host = *scalars; });
}

void acknowledge(StepScalars* scalars, Stream& stream) {
  stream.host([=] { scalars->skip = kSkipNone; });
}

void note(Stream& stream, std::function<void()> work) { stream.host(std::move(work)); }

}  // namespace

const StepKernels cpu_step_kernels = {
    .open = open,
    .set_position = set_position,
    .begin_tail = begin_tail,
    .set_weight = set_weight,
    .add_weighted = add_weighted,
    .unscale = unscale,
    .poison = poison,
    .begin_wait = begin_wait,
    .end_wait = end_wait,
    .end_phase = end_phase,
    .finish = finish,
    .update_state = update_state,
    .update_average = update_average,
    .count = count_applied,
    .report = report,
    .agree = agree,
    .mix = mix_values,
    .read = read,
    .acknowledge = acknowledge,
    .note = note,
};

}  // namespace lockstep::trainer
