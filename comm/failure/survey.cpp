#include "comm/failure/survey.h"

#include <algorithm>
#include <utility>

namespace lockstep::comm {

namespace {

/// Each level of silent ranks costs one timeout, so the tree is wide: four levels for 4,096 ranks.
constexpr int kSurveyChildren = 8;
/// A rank that waits for its children tells its parent this often that it is alive.
constexpr double kWorkingEvery_s = Survey::kSilentAfter_s / 3;

}  // namespace

Survey::Survey(int rank, int ranks, Hooks hooks) : rank_(rank), ranks_(ranks), hooks_(std::move(hooks)) {}

void Survey::send(int to, const Header& header, const std::string& payload) const {
  hooks_.send(to, std::string(reinterpret_cast<const char*>(&header), sizeof header) + payload);
}

bool Survey::claim(const Subject& subject, double now_s) {
  if (own_) return false;
  own_ = subject;
  pass_claim(rank_, now_s);
  return true;
}

void Survey::pass_claim(int claimant, double now_s) {
  if (claimant_ >= 0 || !trees_.empty()) return;
  claimant_ = claimant;
  elect_at_s_ = rank_ == 0 ? now_s : now_s + kSilentAfter_s;
  for (int distance = 1; distance <= rank_; distance *= 2) send(rank_ - distance, {Kind::claim, claimant});
}

void Survey::pass_verdict(int reporter, const std::string& verdict) {
  if (!verdict_) verdict_ = verdict;
  for (const int child : trees_.at(reporter).answered) send(child, {Kind::verdict, reporter}, verdict);
}

void Survey::receive(int from, const std::string& message, double now_s) {
  Header header;
  const std::string payload = message.substr(message.copy(reinterpret_cast<char*>(&header), sizeof header));
  switch (header.kind) {
    case Kind::claim:
      send(from, {Kind::claim_received});
      return pass_claim(header.reporter, now_s);
    case Kind::claim_received:
      return elect_at_s_.reset();
    case Kind::elected:
      if (own_ && trees_.empty()) begin({Kind::question, rank_, ranks_, *own_}, rank_, now_s);
      return;
    case Kind::question:
      return begin(header, from, now_s);
    case Kind::working:
    case Kind::answer:
      return hear_child(from, header, payload, now_s);
    case Kind::verdict:
      return pass_verdict(header.reporter, payload);
  }
}

void Survey::begin(const Header& question, int parent, double now_s) {
  elect_at_s_.reset();
  const auto [entry, first] = trees_.try_emplace(question.reporter, Subtree{question, parent});
  Subtree& tree = entry->second;
  // A second question comes from an ancestor that gave up on the parent, or from a parent that woke up too
  // late. The rank that is closer to the reporter needs the answer.
  const auto offset = [&](int rank) { return (rank - question.reporter + ranks_) % ranks_; };
  if (offset(parent) > offset(tree.parent)) return;
  tree.parent = parent;
  tree.complete = false;
  tree.replied_s = now_s - kSilentAfter_s;
  if (!first) return;
  tree.positions.set(0, hooks_.own_position(question.subject));
  delegate(tree, 1, question.count - 1, now_s);
}

void Survey::delegate(Subtree& tree, int first, int count, double now_s) const {
  for (int children = std::min(count, kSurveyChildren); children > 0; --children) {
    Header question = tree.question;
    question.count = count / children;
    tree.pending[first] = {question.count, now_s};
    send((rank_ + first) % ranks_, question);
    first += question.count;
    count -= question.count;
  }
}

void Survey::hear_child(int from, const Header& header, const std::string& payload, double now_s) {
  Subtree& tree = trees_.at(header.reporter);
  const int offset = (from - rank_ + ranks_) % ranks_;
  const auto child = tree.pending.find(offset);
  if (child == tree.pending.end()) return;
  child->second.heard_s = now_s;
  if (header.kind != Kind::answer) return;
  const RankPositions theirs = RankPositions::from_bytes(payload);
  for (std::size_t i = 0; i < theirs.size(); ++i)
    tree.positions.set(static_cast<std::size_t>(offset) + i, theirs[i]);
  tree.answered.push_back(from);
  tree.pending.erase(child);
}

void Survey::advance(double now_s) {
  if (elect_at_s_ && now_s >= *elect_at_s_) {
    elect_at_s_.reset();
    send(claimant_, {Kind::elected});
  }
  for (auto& [reporter, tree] : trees_)
    if (!tree.complete) advance(tree, now_s);
}

void Survey::advance(Subtree& tree, double now_s) {
  for (const auto& [offset, child] : std::map(tree.pending)) {
    if (now_s - child.heard_s < kSilentAfter_s) continue;
    tree.pending.erase(offset);
    delegate(tree, offset + 1, child.count - 1, now_s);
  }
  tree.complete = tree.pending.empty();
  const int reporter = tree.question.reporter;
  if (reporter == rank_) {
    if (!tree.complete) return;
    RankPositions& by_rank = positions_.emplace();
    for (int rank = 0; rank < ranks_; ++rank)
      by_rank.set(by_rank.size(), tree.positions[static_cast<std::size_t>((rank - rank_ + ranks_) % ranks_)]);
  } else if (tree.complete) {
    send(tree.parent, {Kind::answer, reporter}, tree.positions.bytes());
  } else if (now_s - tree.replied_s >= kWorkingEvery_s) {
    tree.replied_s = now_s;
    send(tree.parent, {Kind::working, reporter});
  }
}

}  // namespace lockstep::comm
