#include "analysis/report/watch/terminal.h"

#include <poll.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

#include <array>
#include <clocale>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cwchar>
#include <string_view>

#include "core/system/host_clock.h"
#include "core/system/launcher.h"
#include "trainer/report/progress_line.h"

namespace lockstep::report::watch {

namespace {

/// SGR parameters, in the order of Style.
constexpr std::array kStyleCodes{"0", "1", "2", "31", "32", "33", "34", "35", "36"};
/// The alternate screen, without a cursor or line wrapping.
constexpr std::string_view kEnterScreen = "\033[?1049h\033[?25l\033[?7l";
constexpr std::string_view kLeaveScreen = "\033[0m\033[?7h\033[?25h\033[?1049l";
constexpr std::array kFatalSignals{SIGINT, SIGTERM, SIGHUP, SIGQUIT};
constexpr int kResizePoll_ms = 100;

termios saved_terminal;
volatile std::sig_atomic_t terminal_is_changed = 0;

void restore_terminal() {
  [[maybe_unused]] const auto written = ::write(STDOUT_FILENO, kLeaveScreen.data(), kLeaveScreen.size());
  if (terminal_is_changed != 0) ::tcsetattr(STDIN_FILENO, TCSANOW, &saved_terminal);
}

extern "C" void restore_terminal_and_end(int number) {
  restore_terminal();
  std::signal(number, SIG_DFL);
  std::raise(number);
}

/// Bytes of the control sequence, such as a colour, at the start of `text`; 0 if there is none.
std::size_t control_sequence_bytes(std::string_view text) {
  if (!text.starts_with("\033[")) return 0;
  const std::size_t last = text.find_first_not_of("0123456789:;<=>?", 2);
  return last != std::string_view::npos && text[last] >= '@' && text[last] <= '~' ? last + 1 : 0;
}

struct Glyph {
  std::size_t bytes = 1;
  int width = -1;  ///< negative: unprintable
};

Glyph first_glyph(std::string_view text) {
  if (text.front() >= ' ' && text.front() <= '~') return {1, 1};
  static const auto kUtf8 = ::newlocale(LC_CTYPE_MASK, "C.UTF-8", nullptr);
  if (kUtf8 == nullptr) return {};
  const auto before = ::uselocale(kUtf8);
  std::mbstate_t state{};
  wchar_t character = 0;
  const std::size_t bytes = std::mbrtowc(&character, text.data(), text.size(), &state);
  const Glyph glyph = bytes > 1 && bytes <= text.size() ? Glyph{bytes, ::wcwidth(character)} : Glyph{};
  ::uselocale(before);
  return glyph;
}

}  // namespace

bool is_interactive() {
  const char* const kind = environment_variable("TERM");
  return ::isatty(STDOUT_FILENO) != 0 && kind != nullptr && std::string_view(kind) != "dumb";
}

Display current_display() {
  Display display{.unicode = trainer::terminal_knows_blocks() && first_glyph("█").width == 1,
                  .colour = is_interactive() && environment_variable("NO_COLOR") == nullptr};
  winsize size{};
  if (::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 0) {
    display.columns = size.ws_col;
    display.rows = size.ws_row;
  } else if (const char* const columns = environment_variable("COLUMNS")) {
    const long count = std::strtol(columns, nullptr, 10);
    if (count > 0 && count < 10'000) display.columns = static_cast<std::size_t>(count);
  }
  return display;
}

std::string printable(const std::string& text, std::size_t columns, bool unicode, std::size_t& used) {
  std::string shown;
  std::size_t width = 0;
  for (std::string_view rest = text; !rest.empty();) {
    if (const std::size_t bytes = control_sequence_bytes(rest)) {
      rest.remove_prefix(bytes);
      continue;
    }
    const Glyph glyph = first_glyph(rest);
    const bool is_kept = glyph.width > 0 && (unicode || glyph.bytes == 1);
    // Characters without a width include those that reverse the direction of a line.
    const std::size_t cells = is_kept ? static_cast<std::size_t>(glyph.width) : glyph.width == 0 ? 0 : 1;
    if (width + cells > columns) break;
    shown +=
        is_kept ? std::string(rest.substr(0, glyph.bytes)) : std::string(cells, rest[0] == '\t' ? ' ' : '?');
    width += cells;
    rest.remove_prefix(glyph.bytes);
  }
  used += width;
  return shown;
}

std::string rendered(const std::vector<ScreenLine>& lines, const Display& display, const char* line_end) {
  std::string all;
  for (std::size_t row = 0; row < lines.size() && (display.rows == 0 || row < display.rows); ++row) {
    std::size_t used = 0;
    for (const Text& part : lines[row]) {
      const std::string text = printable(part.text, display.columns - used, display.unicode, used);
      if (display.colour && part.style != Style::plain && !text.empty())
        all += "\033[" + std::string(kStyleCodes.at(static_cast<std::size_t>(part.style))) + "m" + text +
               "\033[0m";
      else
        all += text;
    }
    all.erase(all.find_last_not_of(' ') + 1);
    all += line_end;
  }
  return all;
}

FullScreen::FullScreen() : has_keyboard_(::tcgetattr(STDIN_FILENO, &saved_terminal) == 0) {
  for (const int number : kFatalSignals) std::signal(number, restore_terminal_and_end);
  if (has_keyboard_) {
    termios keys = saved_terminal;
    keys.c_lflag &= ~static_cast<tcflag_t>(ECHO | ICANON);
    keys.c_cc[VMIN] = 1;
    keys.c_cc[VSUSP] = _POSIX_VDISABLE;  // the shell would get the alternate screen
    terminal_is_changed = 1;
    ::tcsetattr(STDIN_FILENO, TCSANOW, &keys);
  }
  std::fputs(std::string(kEnterScreen).c_str(), stdout);
}

FullScreen::~FullScreen() {
  std::fflush(stdout);
  restore_terminal();
  terminal_is_changed = 0;
  for (const int number : kFatalSignals) std::signal(number, SIG_DFL);
}

void FullScreen::draw(const std::vector<ScreenLine>& lines, const Display& display) {
  drawn_ = display;
  // Each line is erased before it is drawn. Erasing afterwards would take the last column of a full line.
  constexpr std::string_view kNextLine = "\n\033[2K";
  std::string text = rendered(lines, display, std::string(kNextLine).c_str());
  if (lines.size() >= display.rows && text.ends_with(kNextLine))
    text.erase(text.size() - kNextLine.size());  // which would scroll
  else
    text += "\033[J";
  std::fputs(("\033[H\033[2K" + text).c_str(), stdout);
  std::fflush(stdout);
}

bool FullScreen::wait(double seconds) {
  for (const double end_s = now_s() + seconds; now_s() < end_s;) {
    pollfd keyboard{.fd = has_keyboard_ ? STDIN_FILENO : -1, .events = POLLIN, .revents = 0};
    if (char key = 0; ::poll(&keyboard, 1, kResizePoll_ms) > 0)
      if (::read(STDIN_FILENO, &key, 1) != 1 || key == 'q') return false;
    const Display display = current_display();
    if (display.columns != drawn_.columns || display.rows != drawn_.rows) break;
  }
  return true;
}

}  // namespace lockstep::report::watch
