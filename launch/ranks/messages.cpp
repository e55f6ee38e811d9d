#include "launch/ranks/messages.h"

#include <spdlog/fmt/fmt.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <charconv>
#include <cstring>
#include <sstream>

#include "core/error.h"

namespace lockstep::launch {

namespace {

constexpr std::string_view kReportMark = "\x1elockstep-rank ";
constexpr std::size_t kLongestReport = 512;

/// The first letter of an argument is its field.
std::string escaped_field(char field, const std::string& text) {
  std::string word(1, field);
  for (const char character : text) {
    const auto code = static_cast<unsigned char>(character);
    const bool plain = code < 128 && (std::isalnum(code) != 0 || std::strchr("_-./=,", character) != nullptr);
    word += plain ? std::string(1, character) : fmt::format("%{:02x}", code);
  }
  return word;
}

std::string unescaped_field(const std::string& word) {
  std::string text;
  for (std::size_t i = 1; i < word.size(); ++i) {
    unsigned code = static_cast<unsigned char>(word[i]);
    if (word[i] == '%' && i + 2 < word.size()) {
      std::from_chars(&word[i + 1], &word[i + 3], code, 16);
      i += 2;
    }
    text += static_cast<char>(code);
  }
  return text;
}

std::optional<RankReport> parse_report(const std::string& fields) {
  RankReport report;
  unsigned kind = 0;
  std::istringstream stream(fields);
  if (!(stream >> kind >> report.rank >> report.value) || kind > unsigned(RankReport::Kind::killed))
    return std::nullopt;
  stream >> report.host;
  report.kind = static_cast<RankReport::Kind>(kind);
  return report;
}

/// `action` is bind() or connect().
int named_socket(const std::string& name, int (*action)(int, const sockaddr*, socklen_t)) {
  sockaddr_un address{.sun_family = AF_UNIX, .sun_path = {}};
  name.copy(address.sun_path + 1, sizeof address.sun_path - 1);
  const int socket = ::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (action(socket, reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0) return socket;
  ::close(socket);
  return -1;
}

bool is_same_user(int socket) {
  ucred peer{};
  socklen_t size = sizeof peer;
  return ::getsockopt(socket, SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 && peer.uid == ::geteuid();
}

/// One byte that carries three descriptors.
struct StreamsMessage {
  using Streams = std::array<int, 3>;
  StreamsMessage() {
    header.msg_iov = &part;
    header.msg_iovlen = 1;
    header.msg_control = control;
    header.msg_controllen = sizeof control;
  }
  StreamsMessage(const StreamsMessage&) = delete;
  StreamsMessage& operator=(const StreamsMessage&) = delete;

  char byte = 0;
  iovec part{&byte, 1};
  alignas(cmsghdr) char control[CMSG_SPACE(sizeof(Streams))] = {};
  msghdr header{};
};

}  // namespace

std::vector<std::string> encode_order(const RankOrder& order) {
  std::vector<std::string> words{escaped_field('S', order.socket)};
  if (!order.exit_file.empty()) words.push_back(escaped_field('X', order.exit_file));
  if (order.handles_stops) words.emplace_back("H");
  for (const auto& [name, value] : order.environment)
    words.push_back(escaped_field('E', value ? name + "=" + *value : name));
  for (const std::string& word : order.command) words.push_back(escaped_field('A', word));
  return words;
}

RankOrder decode_order(const std::vector<std::string>& arguments) {
  RankOrder order;
  for (const std::string& word : arguments) {
    const std::string text = unescaped_field(word);
    if (word.starts_with('S')) order.socket = text;
    if (word.starts_with('X')) order.exit_file = text;
    if (word.starts_with('H')) order.handles_stops = true;
    if (word.starts_with('A')) order.command.push_back(text);
    if (!word.starts_with('E')) continue;
    const std::size_t equals = text.find('=');
    auto& value = order.environment[text.substr(0, equals)];
    if (equals != std::string::npos) value = text.substr(equals + 1);
  }
  if (order.command.empty())
    throw Error(Fault::config, "this command is internal", "to start ranks, pass -n to run, train or bench");
  return order;
}

std::string report_text(const RankReport& report) {
  return fmt::format("{}{} {} {} {}\n", kReportMark, static_cast<int>(report.kind), report.rank, report.value,
                     report.host);
}

std::string ReportFilter::feed(std::string_view bytes, std::vector<RankReport>& reports) {
  held_ += bytes;
  std::string text;
  while (!held_.empty()) {
    const std::size_t start = std::min(held_.find(kReportMark.front()), held_.size());
    text += held_.substr(0, start);
    held_.erase(0, start);
    const std::size_t end = held_.find('\n');
    const bool marked = held_.starts_with(kReportMark);
    if (marked ? end == std::string::npos && held_.size() < kLongestReport : kReportMark.starts_with(held_))
      break;
    const auto report =
        marked ? parse_report(held_.substr(kReportMark.size(), end - kReportMark.size())) : std::nullopt;
    if (report && end != std::string::npos) {
      reports.push_back(*report);
      held_.erase(0, end + 1);
    } else {
      text += held_.front();
      held_.erase(0, 1);
    }
  }
  return text;
}

int listen_for_wrappers(const std::string& name) {
  const int socket = named_socket(name, ::bind);
  return socket >= 0 && ::listen(socket, SOMAXCONN) == 0 ? socket : -1;
}

int accept_wrapper(int listener) {
  const int socket = ::accept4(listener, nullptr, nullptr, SOCK_CLOEXEC);
  const StreamsMessage::Streams streams{STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO};
  StreamsMessage message;
  cmsghdr* const rights = CMSG_FIRSTHDR(&message.header);
  rights->cmsg_level = SOL_SOCKET;
  rights->cmsg_type = SCM_RIGHTS;
  rights->cmsg_len = CMSG_LEN(sizeof streams);
  std::memcpy(CMSG_DATA(rights), streams.data(), sizeof streams);
  if (is_same_user(socket) && ::sendmsg(socket, &message.header, MSG_NOSIGNAL) == 1) return socket;
  ::close(socket);
  return -1;
}

std::optional<Attachment> attach_to_supervisor(const std::string& name) {
  Attachment attachment{.socket = name.empty() ? -1 : named_socket(name, ::connect)};
  if (attachment.socket < 0) return std::nullopt;
  StreamsMessage message;
  const bool received =
      is_same_user(attachment.socket) && ::recvmsg(attachment.socket, &message.header, MSG_CMSG_CLOEXEC) == 1;
  const cmsghdr* const rights = received ? CMSG_FIRSTHDR(&message.header) : nullptr;
  if (rights == nullptr || rights->cmsg_len != CMSG_LEN(sizeof attachment.streams)) {
    ::close(attachment.socket);
    return std::nullopt;
  }
  std::memcpy(attachment.streams.data(), CMSG_DATA(rights), sizeof attachment.streams);
  return attachment;
}

}  // namespace lockstep::launch
