// Tags of the messages between the ranks' watchdogs.
#pragma once

namespace lockstep::comm {

inline constexpr int kHeartbeatContact = 32765, kHeartbeatPing = 32766, kHeartbeatPong = 32767;

// MPI guarantees tags up to 32767. Replies have one tag per transport, so that simultaneous timeouts do not
// interfere.
inline constexpr int kAnswerTags = 8192;
inline constexpr int kAsk = 1;      ///< requests the receiver's flight record
inline constexpr int kCompare = 2;  ///< asks whether the receiver is in the sender's collective
inline constexpr int kDiffers = 3;  ///< reply: it is in a different collective
inline constexpr int kSurvey = 9;   ///< all messages of a Survey
/// For text summaries of the sender's stack traces.
[[nodiscard]] constexpr int doing_tag(int transport) noexcept { return 10 + transport % kAnswerTags; }

}  // namespace lockstep::comm
