// The step's small work on the GPU: nothing here waits for the host.
#include "core/cuda/element.cuh"
#include "core/cuda/failure.h"
#include "trainer/device/cuda/kernels.h"

namespace lockstep::trainer {

namespace {

using namespace lockstep::cuda;

__global__ void open_kernel(StepScalars* scalars, StepOpening opening) { open_step(*scalars, opening); }

__global__ void position_kernel(std::int64_t* position, std::int64_t value) { *position = value; }

__global__ void begin_tail_kernel(StepTail* tail, const StepScalars* scalars, bool first) {
  tail->loss = 0;
  tail->asked = first ? scalars->asks : 0.0F;
}

__global__ void weight_kernel(LossWeight* stored, LossWeight weight, const StepScalars* scalars) {
  open_weight(*stored, weight, *scalars);
}

__global__ void add_weighted_kernel(float* sum, const LossWeight* weight) {
  *sum += weight->reported * weight->loss;
}

__global__ void unscale_kernel(float* gradients, std::int64_t count, const StepScalars* scalars) {
  const float factor = 1.0F / scalars->loss_scale;
  for (std::int64_t i = first_item(); i < count; i += stride()) gradients[i] *= factor;
}

__global__ void poison_kernel(StepTail* tail, const std::int64_t* nonfinite) {
  if (*nonfinite != 0) tail->loss += kUnsentGradients;
}

__device__ __forceinline__ std::int64_t now_ns() {
  std::int64_t now;
  asm volatile("mov.u64 %0, %globaltimer;" : "=l"(now));
  return now;
}

__global__ void begin_wait_kernel(StepScalars* scalars) { scalars->wait_began_ns = now_ns(); }
__global__ void end_wait_kernel(StepScalars* scalars) { add_wait(*scalars, now_ns()); }
__global__ void end_phase_kernel(StepScalars* scalars, StepPhase ended) {
  add_phase(*scalars, ended, now_ns());
}

__global__ void vote_kernel(Confirmation* confirmation, int ranks, const StepScalars* scalars,
                            const volatile std::uint32_t* failed) {
  const double round = confirmation->round + 1;
  const bool healthy = *failed == 0 && scalars->skip != kSkipFailed;
  *confirmation = {healthy ? round : std::numeric_limits<double>::quiet_NaN(), round, round * ranks};
}

__global__ void check_votes_kernel(const Confirmation* confirmation, std::int32_t* skip,
                                   const volatile std::uint32_t* failed) {
  if (*failed != 0 || confirmation->votes != confirmation->expected) *skip = kSkipFailed;
}

/// The kernels of the update read only `skip`, so a later failure cannot interrupt it.
__global__ void finish_kernel(StepScalars* scalars, const double* squares, const StepTail* tail,
                              const Confirmation* confirmation, StepRule rule,
                              const volatile std::uint32_t* failed) {
  if (*failed != 0 || confirmation->votes != confirmation->expected) scalars->skip = kSkipFailed;
  finish_step(*scalars, sqrt(squares[0] + squares[1]), *tail, rule);
}

__global__ void state_kernel(float* state, const float* statistics, const float* shares, std::int64_t count,
                             const StepScalars* scalars) {
  if (scalars->skip != kSkipNone) return;
  const float mean = scalars->mean;
  for (std::int64_t i = first_item(); i < count; i += stride())
    state[i] = (1.0F - shares[i]) * state[i] + shares[i] * (statistics[i] * mean);
}

__global__ void average_kernel(float4* average, const float4* values, std::int64_t quads, EmaRule rule,
                               const StepScalars* scalars) {
  if (scalars->skip != kSkipNone) return;
  const float keep = rule.decay_in(scalars->step), take = 1.0F - keep;
  for (std::int64_t i = first_item(); i < quads; i += stride()) {
    float4 kept = average[i];
    const float4 fresh = values[i];
    kept.x = keep * kept.x + take * fresh.x;
    kept.y = keep * kept.y + take * fresh.y;
    kept.z = keep * kept.z + take * fresh.z;
    kept.w = keep * kept.w + take * fresh.w;
    average[i] = kept;
  }
}

__global__ void count_applied_kernel(AppliedUpdates* applied, const StepScalars* scalars) {
  count_update(*applied, *scalars);
}

__global__ void report_kernel(StepTail* tail, const StepScalars* scalars) { report_skip(*tail, *scalars); }

__global__ void agree_kernel(StepScalars* scalars, const StepTail* tail, float mean,
                             const volatile std::uint32_t* failed) {
  if (*failed != 0) scalars->skip = kSkipFailed;
  agree_step(*scalars, *tail, mean);
}

__global__ void mix_kernel(float* values, const float* mixed, std::int64_t count, float keep,
                           const StepScalars* scalars) {
  if (scalars->skip == kSkipNonfinite || scalars->skip == kSkipFailed) return;
  for (std::int64_t i = first_item(); i < count; i += stride())
    values[i] = keep == 0 ? mixed[i] : values[i] + (1.0F - keep) * (mixed[i] - values[i]);
}

__global__ void acknowledge_kernel(StepScalars* scalars) {
  if (scalars->skip != kSkipFailed) scalars->skip = kSkipNone;
}

void open(StepScalars* scalars, const StepOpening& opening, Stream& stream) {
  open_kernel<<<1, 1, 0, native(stream)>>>(scalars, opening);
  check_launch("open_step");
}

void set_position(std::int64_t* position, std::int64_t value, Stream& stream) {
  position_kernel<<<1, 1, 0, native(stream)>>>(position, value);
  check_launch("set_position");
}

void begin_tail(StepTail* tail, const StepScalars* scalars, bool first, Stream& stream) {
  begin_tail_kernel<<<1, 1, 0, native(stream)>>>(tail, scalars, first);
  check_launch("begin_tail");
}

void set_weight(LossWeight* stored, const LossWeight& weight, const StepScalars* scalars, Stream& stream) {
  weight_kernel<<<1, 1, 0, native(stream)>>>(stored, weight, scalars);
  check_launch("set_weight");
}

void add_weighted(float* sum, const LossWeight* weight, Stream& stream) {
  add_weighted_kernel<<<1, 1, 0, native(stream)>>>(sum, weight);
  check_launch("add_weighted");
}

void unscale(FlatSpan gradients, const StepScalars* scalars, Stream& stream) {
  if (gradients.count == 0) return;
  unscale_kernel<<<blocks_for(gradients.count, gradients.device), kBlockThreads, 0, native(stream)>>>(
      static_cast<float*>(gradients.data), gradients.count, scalars);
  check_launch("unscale");
}

void poison(StepTail* tail, const std::int64_t* nonfinite, Stream& stream) {
  poison_kernel<<<1, 1, 0, native(stream)>>>(tail, nonfinite);
  check_launch("poison");
}

void begin_wait(StepScalars* scalars, Stream& stream) {
  begin_wait_kernel<<<1, 1, 0, native(stream)>>>(scalars);
  check_launch("begin_wait");
}

void end_wait(StepScalars* scalars, Stream& stream) {
  end_wait_kernel<<<1, 1, 0, native(stream)>>>(scalars);
  check_launch("end_wait");
}

void end_phase(StepScalars* scalars, StepPhase ended, Stream& stream) {
  end_phase_kernel<<<1, 1, 0, native(stream)>>>(scalars, ended);
  check_launch("end_phase");
}

void vote(Confirmation* confirmation, int ranks, const StepScalars* scalars, Stream& stream) {
  vote_kernel<<<1, 1, 0, native(stream)>>>(confirmation, ranks, scalars, failure_flag(stream));
  check_launch("vote");
}

void check_votes(const Confirmation* confirmation, std::int32_t* skip, Stream& stream) {
  check_votes_kernel<<<1, 1, 0, native(stream)>>>(confirmation, skip, failure_flag(stream));
  check_launch("check_votes");
}

void finish(StepScalars* scalars, const double* squares, const StepTail* tail,
            const Confirmation* confirmation, const StepRule& rule, Stream& stream) {
  finish_kernel<<<1, 1, 0, native(stream)>>>(scalars, squares, tail, confirmation, rule,
                                             failure_flag(stream));
  check_launch("finish_step");
}

void update_state(FlatSpan state, FlatSpan statistics, FlatSpan shares, const StepScalars* scalars,
                  Stream& stream) {
  state_kernel<<<blocks_for(state.count, state.device), kBlockThreads, 0, native(stream)>>>(
      static_cast<float*>(state.data), static_cast<const float*>(statistics.data),
      static_cast<const float*>(shares.data), state.count, scalars);
  check_launch("update_state");
}

/// Flat arrays are whole numbers of slot alignments, so they divide by four.
void update_average(FlatSpan average, FlatSpan values, const EmaRule& rule, const StepScalars* scalars,
                    Stream& stream) {
  if (average.count == 0) return;
  average_kernel<<<blocks_for(average.count / 4, average.device), kBlockThreads, 0, native(stream)>>>(
      static_cast<float4*>(average.data), static_cast<const float4*>(values.data), average.count / 4, rule,
      scalars);
  check_launch("update_average");
}

void count_applied(AppliedUpdates* applied, const StepScalars* scalars, Stream& stream) {
  count_applied_kernel<<<1, 1, 0, native(stream)>>>(applied, scalars);
  check_launch("count_update");
}

void report(StepTail* tail, const StepScalars* scalars, Stream& stream) {
  report_kernel<<<1, 1, 0, native(stream)>>>(tail, scalars);
  check_launch("report_skip");
}

void agree(StepScalars* scalars, const StepTail* tail, float mean, Stream& stream) {
  agree_kernel<<<1, 1, 0, native(stream)>>>(scalars, tail, mean, failure_flag(stream));
  check_launch("agree_step");
}

void mix(FlatSpan values, FlatSpan mixed, float keep, const StepScalars* scalars, Stream& stream) {
  if (values.count == 0) return;
  mix_kernel<<<blocks_for(values.count, values.device), kBlockThreads, 0, native(stream)>>>(
      static_cast<float*>(values.data), static_cast<const float*>(mixed.data), values.count, keep, scalars);
  check_launch("mix");
}

void read(const StepScalars* scalars, StepScalars* host, Stream& stream) {
  check(cudaMemcpyAsync(host, scalars, sizeof *host, cudaMemcpyDeviceToHost, native(stream)),
        "cudaMemcpyAsync");
}

void acknowledge(StepScalars* scalars, Stream& stream) {
  acknowledge_kernel<<<1, 1, 0, native(stream)>>>(scalars);
  check_launch("acknowledge");
}

/// The host enqueues everything itself, and a host task would hold the GPU up.
void note(Stream& /*stream*/, std::function<void()> work) { work(); }

}  // namespace

const StepKernels cuda_step_kernels = {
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
    .vote = vote,
    .check_votes = check_votes,
    .finish = finish,
    .update_state = update_state,
    .update_average = update_average,
    .count = count_applied,
    .report = report,
    .agree = agree,
    .mix = mix,
    .read = read,
    .acknowledge = acknowledge,
    .note = note,
};

}  // namespace lockstep::trainer
