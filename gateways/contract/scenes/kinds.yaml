# The model gets all that a guest sees in a message, or a note that it cannot.
words in any form reach the model:
  channels: [telegram, whatsapp, whatsapp_cloud]
  steps:
    - each:
        of:
          by:
            telegram:
              - {words: Bo.*15550159, content: {contact: {first_name: Bo, phone_number: "+15550159"}}}
              - {words: "48.1.*11.5", content: {location: &place {latitude: 48.1, longitude: 11.5}}}
              - {words: Old Mill, content: {location: *place, venue: {location: *place, title: Old Mill, address: Quay 1}}}
              - {words: 🎲.*4, content: {dice: {emoji: 🎲, value: 4}}}
              - {words: story.*cannot, content: {story: {id: 1, chat: {id: 1, type: private}}}}
              - {words: Tomorrow, content: {a_kind_of_next_year: {title: Tomorrow}}}
              - words: sticker.*👍
                content:
                  sticker: {emoji: 👍, file_id: a, file_unique_id: a, type: regular, width: 1, height: 1, is_animated: true, is_video: false}
              - words: Lunch.*Soup
                content:
                  poll:
                    {id: "1", question: Lunch, options: [{persistent_id: a, text: Soup, voter_count: 0}], total_voter_count: 0,
                     is_closed: false, is_anonymous: true, type: regular, allows_multiple_answers: false, allows_revoting: false,
                     members_only: false}
            whatsapp_cloud:
              - {words: Bo.*15550159, content: {contacts: [{name: {formatted_name: Bo}, phones: [{phone: "+15550159"}]}]}}
              - {words: "48.1.*11.5", content: {location: *place}}
              - {words: Terrace, content: {interactive: {type: button_reply, button_reply: {id: a, title: Terrace}}}}
              - {words: Confirm, content: {button: {payload: a, text: Confirm}}}
              - {words: cake.*2, content: {order: {product_items: [{product_retailer_id: cake, quantity: 2}]}}}
              - {words: unsupported.*cannot, content: {unsupported: {type: poll_creation}}}
            whatsapp:
              - {words: Bo.*15550159, content: {contactMessage: {displayName: Bo, vcard: "BEGIN:VCARD\nTEL:+15550159\nEND:VCARD"}}}
              - {words: "48.1.*Old Mill", content: {locationMessage: {degreesLatitude: 48.1, degreesLongitude: 11.5, name: Old Mill}}}
              - {words: Lunch.*Soup|Soup.*Lunch, content: {pollCreationMessageV3: {name: Lunch, options: [{optionName: Soup}]}}}
              - {words: Birthday, content: {eventMessage: {name: Birthday}}}
              - {words: Two cakes, content: {orderMessage: {orderTitle: Two cakes, itemCount: 2}}}
              - {words: Fleeting, content: {ephemeralMessage: {message: {conversation: Fleeting}}}}
              - {words: sticker, content: {lottieStickerMessage: {message: {stickerMessage: {isLottie: true}}}}}
        steps:
          - {send: "{content}", read: Good day!, asked: "{words}"}

an edit gets an answer:
  steps:
    - {say: Q1 for 2, read: A1}
    # Telegram also reports an edit when somebody reacts to the message.
    - {if: telegram, edit: Q1 for 2, report: {left: {notice: 1}}}
    - {edit: Q2 for 6, read: A2, asked: edited.*for 6}

files give their content, or a note:
  gate: true
  steps:
    - model: {hears: a table for quintuplets}
    - each:
        of:
          - {words: "data:image/", wish: {kind: photo}}
          - {words: a table for quintuplets, wish: {kind: voice}}
          - {words: Twelve buns, wish: {kind: pdf, text: Twelve buns}}
          - {words: Crème brûlée, wish: {kind: text, text: Crème brûlée}}
          - {words: Crème brûlée, wish: {kind: text, text: "\uFEFFCrème brûlée\r\n", encoding: utf16le}}
          # These are the bytes of Windows-1252, as Excel saves them.
          - {words: {by: {nanobot: Café;5€, openclaw: Caf.;5}}, wish: {kind: text, text: "Café;5\x80", encoding: latin1}}
          - {words: Café;Tea, wish: {kind: text, text: Café;Tea;Buns;Soup;Bread;Cake, encoding: utf16le}}
          - {words: &unread "cannot|not |[Uu]n(available|supported)|failed", wish: {kind: video}}
          - {words: *unread, wish: {kind: archive}}
          - {words: *unread, wish: {kind: photo, expired: true}}
        steps:
          - {file: "{wish}", read: Good day!, asked: "{words}"}
    - {model: {}, file: {kind: voice}, read: Good day!, asked: *unread}
    - {owner: {op: erase}, home_lacks: [quintuplets, Twelve buns, OpusHead, ftypmp42]}

a voice note outlasts a new connection before its turn begins:
  only: [openclaw, whatsapp]
  slow: true
  steps:
    - {model: {hears: Q1}, hold: transcription, file: {kind: voice}, held_recordings: 1}
    - {trouble: away, report: {connected: false}}
    - {trouble: null, report: {connected: true}, pause_s: 5}
    - {release: transcription, read: A1, settle: true, turns: {Q1: 1}}

a message outlasts a new connection while it waits for an earlier turn:
  only: [openclaw, whatsapp]
  slow: true
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    - {say: Q2, pause_s: 5}
    - {trouble: away, report: {connected: false}}
    - {trouble: null, report: {connected: true}, pause_s: 5}
    - {release: model, read: [A1, A2], settle: true, turns: {Q1: 1, Q2: 1}}

a real Whisper hears a spoken sentence:
  gate: true
  slow: true
  needs: [FLEET_WHISPER]
  steps:
    - model: {hears: whisper}
    - {file: {kind: voice, text: I would like a table for two people.}, read: Good day!, asked: table for (two|2)}

a guest without a phone number is answered, blocked and erased:
  channels: [whatsapp, whatsapp_cloud]
  steps:
    - {traits: {hidesNumber: true}, say: Q1 rhubarbpie, read: A1, settle: true}
    - {trouble: "429", say: Q2, report: {cause: send, detail: ~.}}
    - {trouble: null, read: A2, owner: {op: list, guest: ""}, keep: [hidden, conversations, 0, guest]}
    - {owner: {op: block, guest: "{hidden}"}, say: Q3, report: {left: {blocked: 1}}}
    - {owner: {op: erase, guest: "{hidden}", gets: {erased: 1}}, home_lacks: [rhubarbpie]}

a message that needs no answer is counted with its reason:
  channels: [telegram, whatsapp, whatsapp_cloud]
  steps:
    - send: {by: {telegram: {write_access_allowed: {from_request: true}}, whatsapp: {reactionMessage: {text: 👍, key: {id: A}}}, whatsapp_cloud: {reaction: {emoji: 👍}}}}
    - report: {received: 1, left: {notice: 1}}
    - {traits: {group: -7}, say: Q1, report: {left: {group: 1}}}
    - if: telegram
      update:
        business_message:
          {message_id: 1, date: 1, text: Q2, business_connection_id: a, chat: {id: "{number}", type: private},
           from: {id: "{number}", is_bot: false, first_name: Ada}}
      report: {left: {business: 1}}

no kind of message in the libraries vanishes:
  slow: true
  channels: [telegram, whatsapp]
  needs: [FLEET_OPENCLAW]
  steps:
    - every_kind:
        by:
          telegram:
            skips: []
            samples:
              other: &file {file_id: a, file_unique_id: a, width: 1, height: 1, duration: 1, length: 1}
              text: hi
              photo: [*file]
              location: *place
          whatsapp:
            # The libraries take these for their own work, or for the bot's own devices.
            skips: [senderKeyDistributionMessage, deviceSentMessage]
            samples:
              other: {}
              conversation: hi
              reactionMessage: {key: {id: A}}
              pollUpdateMessage: {pollCreationMessageKey: {id: A}}

a message that the gateway drops is a problem:
  only: [telegram]
  slow: {by: {openclaw: true}}
  ends_unsettled: true
  steps:
    - send:
        by:
          nanobot: {text: hi, entities: [{type: bot_command, offset: 0, length: 2}]}
          openclaw: {text: hi, from: {id: 1000, is_bot: true, first_name: Shop}}
    - report: {unexplained_chats: 1, left: {unexplained: 1}}
    - {say: Q1, read: A1, report: {unexplained_chats: 0}, settle: true}
