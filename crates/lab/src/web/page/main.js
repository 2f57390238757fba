// The entry point. A page with an embedded recording is a replay, and any other page has a server.

$("theme").onclick = () => {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
};

const embeddedRecording = JSON.parse($("recording").textContent);
if (embeddedRecording) startReplay(embeddedRecording);
else startLive();
