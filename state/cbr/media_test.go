package cbr

import (
	"fmt"
	"strings"
	"testing"
)

// photo is a data URL of about size bytes.
func photo(size int, fill string) string {
	return "data:image/jpeg;base64," + strings.Repeat(fill, size/len(fill))
}

// mediaBodies are requests with one piece of media, %s, in every position where clients put one.
var mediaBodies = []struct {
	ep   Endpoint
	kind mediaKind
	body string
}{
	{Chat, image, withMessages(userSays(`[{"type":"text","text":"a"},{"type":"image_url","image_url":{"url":"%s","detail":"auto"}}]`))},
	{Chat, image, withMessages(userSays(`[{"image_url":"%s"}]`))},
	{Chat, image, withMessages(`{"role":"tool","tool_call_id":"1","content":[{"type":"image_url","image_url":{"url":"%s"}}]}`)},
	{Chat, audio, withMessages(userSays(`[{"type":"input_audio","input_audio":{"data":"%s","format":"wav"}}]`))},
	{Chat, audio, withMessages(userSays(`[{"type":"audio_url","audio_url":{"url":"%s"}}]`))},
	{Chat, video, withMessages(userSays(`[{"type":"video_url","video_url":{"url":"%s"}}]`))},
	{Chat, file, withMessages(userSays(`[{"type":"file","file":{"file_data":"%s","filename":"a.pdf"}}]`))},
	{Responses, image, `{"model":"m","input":[{"role":"user","content":[{"type":"input_image","image_url":"%s"}]}]}`},
	{Responses, image, `{"model":"m","input":[{"type":"function_call_output","call_id":"1","output":[{"type":"input_image","image_url":"%s"}]}]}`},
	{Responses, image, `{"model":"m","input":[{"type":"computer_call_output","call_id":"1","output":{"type":"computer_screenshot","image_url":"%s"}}]}`},
	{Responses, file, `{"model":"m","input":[{"role":"user","content":[{"type":"input_file","file_data":"%s"}]}]}`},
	{Messages, image, withMessages(userSays(`[{"type":"image","source":{"type":"base64","media_type":"image/png","data":"%s"}}]`))},
	{Messages, image, withMessages(userSays(`[{"type":"tool_result","tool_use_id":"1","content":[{"type":"text","text":"a"},{"type":"image","source":{"type":"base64","data":"%s"}}]}]`))},
	{Messages, file, withMessages(userSays(`[{"type":"document","source":{"type":"base64","media_type":"application/pdf","data":"%s"}}]`))},
	{OllamaChat, image, withMessages(`{"role":"user","content":"a","images":["%s"]}`)},
	{OllamaGenerate, image, `{"model":"m","prompt":"a","images":["%s"]}`},
	{Complete, image, `{"model":"m","prompt":{"prompt_string":"a<__media__>","multimodal_data":["%s"]}}`},
	{Complete, image, `{"model":"m","prompt":[{"prompt_string":"a<__media__>","multimodal_data":["%s"]}]}`},
	{Generate, image, `{"model":"m","text":"a","image_data":"%s"}`},
}

func TestMediaHaveTheLengthOfTheirTokens(t *testing.T) {
	for _, c := range mediaBodies {
		large, req := encoded(t, c.ep, fmt.Sprintf(c.body, photo(300_000, "AbCd")), nil)
		small := cbrOf(t, c.ep, fmt.Sprintf(c.body, "https://host/a.png"))
		other := cbrOf(t, c.ep, fmt.Sprintf(c.body, photo(300_000, "AbCe")))
		if want := c.kind.tokens() * bytesPerToken; len(large) < want || len(large) > want+200 {
			t.Errorf("%s %s: %d bytes, want about %d", c.ep, c.body, len(large), want)
		}
		if len(small) != len(large) || small == large || other == large || !req.Media {
			t.Errorf("%s %s: of another length or not told apart; media: %v", c.ep, c.body, req.Media)
		}
		if _, err := decode([]byte(large)); err != nil {
			t.Errorf("%s %s: %v", c.ep, c.body, err)
		}
	}
}

// The turns after a picture share the picture's blocks, and add their own after them.
func TestAFollowUpSharesThePicture(t *testing.T) {
	for _, c := range mediaBodies {
		if endpoints[c.ep].text {
			continue // no messages follow
		}
		before := fmt.Sprintf(c.body, photo(3_000, "AbCd"))
		after := before[:len(before)-2] + `,{"role":"assistant","content":"b"}]}`
		if a, b := cbrOf(t, c.ep, before), cbrOf(t, c.ep, after); !strings.HasPrefix(b, a) {
			t.Errorf("%s %s: no prefix", c.ep, c.body)
		}
	}
}

func TestTextIsNotTreatedAsMedia(t *testing.T) {
	for ep, body := range map[Endpoint]string{
		Chat:     withMessages(userSays(`"` + photo(10_000, "AbCd") + `"`)),
		Messages: withMessages(userSays(`[{"type":"document","source":{"type":"text","media_type":"text/plain","data":"` + strings.Repeat("word ", 2_000) + `"}}]`)),
	} {
		if cbr, req := encoded(t, ep, body, nil); len(cbr) < 10_000 || req.Media {
			t.Errorf("%s: %d bytes, media: %v", ep, len(cbr), req.Media)
		}
	}
	if _, req := encoded(t, Chat, chatWith(`,"x":{"type":"image_url"}`), nil); req.Media {
		t.Error("an unknown field counts as media")
	}
}

func TestMediaExpansionIsBounded(t *testing.T) {
	part := `{"type":"image_url","image_url":"a"}`
	body := withMessages(userSays(`[` + part + strings.Repeat(`,`+part, 20_000) + `]`))
	if n := len(cbrOf(t, Chat, body)); n > 2*len(body)+maxExpanded*image.tokens()*bytesPerToken {
		t.Errorf("%d bytes of CBR from %d", n, len(body))
	}
}
