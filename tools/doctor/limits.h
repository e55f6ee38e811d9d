// What `lockstep doctor` holds a place to: all limits stand here, and in the table of docs/doctor.md.
#pragma once

#include <cstdint>

namespace lockstep::doctor {

// Time.
/// The whole examination, unless --time-limit says otherwise: a job may afford a minute.
inline constexpr double kExamination_s = 55;
/// What one rank does by itself for one check: a file system or a driver that takes longer hangs.
inline constexpr double kOwnWork_s = 8;
/// Waits between ranks; above kOwnWork_s, for a rank may come late by as much.
inline constexpr double kPeers_s = 15;

// Speed, against the other ranks or pairs of nodes.
/// Clocks and neighbours make equal ranks differ by a tenth or two; a throttled or shared one loses half.
inline constexpr double kSlowRank = 0.6;
/// Of its core that a rank gets where little else runs. On a busier machine ranks differ more, and more is
/// forgiven.
inline constexpr double kOwnShare = 0.8;
/// A cable that fell back to the next lower rate has at most 0.4 of it.
inline constexpr double kSlowLink = 0.5;
/// 1 Gbit/s: below it the exchange of gradients takes longer than most steps.
inline constexpr double kLinkMbPerS = 100;

// Room.
/// For each rank of a node: Open MPI's segments in /dev/shm, 4 MiB each, and room for gradients to share.
inline constexpr std::int64_t kSharedMemoryPerRank = 16 << 20;
/// A few checkpoints of a model of 50 million parameters.
inline constexpr std::int64_t kFreeSpace = std::int64_t{1} << 30;
/// The test file: more than a disk's own cache hides.
inline constexpr std::int64_t kTestWrite = 32 << 20;

// Time left in the allocation: start-up and a first checkpoint take a minute, and it should hold so many
// saves.
inline constexpr double kStart_s = 60;
inline constexpr double kSaves = 10;
/// Where no save was measured yet.
inline constexpr double kUnknownSave_s = 10;

}  // namespace lockstep::doctor
