// All thresholds of `lockstep doctor`. They are also listed in docs/reference/slurm.md.
#pragma once

#include <cstdint>

namespace lockstep::doctor {

// Time.
/// Default of --time-limit, for all checks together: a job can afford a minute.
inline constexpr double kDoctorTimeLimit_s = 55;
/// Timeout for one rank's local work in one check: a slower file system or driver counts as hung.
inline constexpr double kLocalTimeout_s = 8;
/// Timeout for waits between ranks; above kLocalTimeout_s, because a rank may be that late.
inline constexpr double kPeers_s = 15;

// Throughput, relative to the other ranks or node pairs.
/// Identical ranks differ by 10 to 20 % (clock rates, other load); a throttled or shared core loses half.
inline constexpr double kSlowRank = 0.6;
/// Fraction of its core that a rank gets on an idle machine. On a busier one ranks vary more, so the
/// tolerance is wider.
inline constexpr double kOwnShare = 0.8;
/// A link that fell back to the next lower rate has at most 40 % of its bandwidth.
inline constexpr double kSlowLink = 0.5;
/// 1 Gbit/s: below it the exchange of gradients takes longer than most steps.
inline constexpr double kLinkMbPerS = 100;

/// Partners of a node in the bandwidth test: all others in a job of up to 16 nodes.
inline constexpr int kLinkPartners = 15;

// Relative error of a weight update, compared with the reference backend.
inline constexpr double kStepErrorF32 = 1e-3;
/// bf16 rounds every activation by up to 0.4 %.
inline constexpr double kStepErrorMixed = 0.05;

// Space.
/// Host memory for a rank that loads PyTorch or CUDA. Many sites grant less per core by default.
inline constexpr std::int64_t kMemoryPerRank = std::int64_t{2} << 30;
/// Per rank: Open MPI's segments in /dev/shm, 4 MiB each, plus shared gradient buffers.
inline constexpr std::int64_t kSharedMemoryPerRank = 16 << 20;
/// A few checkpoints of a model of 50 million parameters.
inline constexpr std::int64_t kFreeSpace = std::int64_t{1} << 30;
/// Size of the test file, large enough to exceed a disk's own cache.
inline constexpr std::int64_t kTestWrite = 32 << 20;

// Required time left in the allocation: a minute for start-up and a first checkpoint, plus kSaves saves.
inline constexpr double kStart_s = 60;
inline constexpr double kSaves = 10;
/// Assumed save time if none was measured yet.
inline constexpr double kUnknownSave_s = 10;
/// Required KillWait: a periodic save may be in progress, and the request has to reach the end of a step.
inline constexpr double kStopSaves = 2;
inline constexpr double kStopDelay_s = 5;

}  // namespace lockstep::doctor
