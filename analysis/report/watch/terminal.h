// Lines of styled text, and a terminal that shows them. Only this file produces escape codes: all text is
// stripped of them on its way out, wherever it came from.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::report::watch {

enum class Style : std::uint8_t { plain, bold, dim, red, green, yellow, blue, magenta, cyan };

struct Text {
  std::string text;
  Style style = Style::plain;
};
using ScreenLine = std::vector<Text>;

struct Display {
  std::size_t columns = 80, rows = 0;  ///< 0 rows: any number
  bool unicode = false, colour = false;
};

/// That of standard output. It has no colours if it is not a terminal, or with NO_COLOR.
[[nodiscard]] Display current_display();
/// Whether standard output is a terminal that can be redrawn.
[[nodiscard]] bool is_interactive();

/// At most `columns` wide, without escape sequences, and with `?` for other unprintable characters. Adds the
/// width to `used`.
[[nodiscard]] std::string printable(const std::string& text, std::size_t columns, bool unicode,
                                    std::size_t& used);

/// The lines that fit, each followed by `line_end`.
[[nodiscard]] std::string rendered(const std::vector<ScreenLine>& lines, const Display& display,
                                   const char* line_end = "\n");

/// Uses the terminal's alternate screen while it lives, one at a time. A fatal signal restores it too.
class FullScreen {
 public:
  FullScreen();
  FullScreen(const FullScreen&) = delete;
  FullScreen& operator=(const FullScreen&) = delete;
  ~FullScreen();

  void draw(const std::vector<ScreenLine>& lines, const Display& display);
  /// Blocks for up to `seconds`, or until the size changes. Returns false if the user has pressed q.
  [[nodiscard]] bool wait(double seconds);

 private:
  Display drawn_;
  bool has_keyboard_;
};

}  // namespace lockstep::report::watch
