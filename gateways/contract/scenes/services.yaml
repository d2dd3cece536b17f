# The rules and messages of the chat services, of which the bot must lose nothing.
all:
  slow: {by: {openclaw: true}}

the model gets what a message points at:
  channels: [telegram, whatsapp, whatsapp_cloud, slack]
  steps:
    - each:
        of:
          by:
            telegram:
              - {words: shop.test/tea, content: {text: this one, entities: [{type: text_link, offset: 0, length: 4, url: "https://shop.test/tea"}]}}
              - words: Green tea
                content: {text: this one, reply_to_message: {message_id: 1, date: 1, chat: &chat {id: 1, type: private}, text: Green tea}}
              - words: Oolong
                content:
                  text: this one
                  quote: {text: Oolong, position: 0}
                  external_reply: {origin: {type: hidden_user, date: 1, sender_user_name: Bo}}
              - words: "48.1"
                content: {text: here, reply_to_message: {message_id: 2, date: 1, chat: *chat, location: {latitude: 48.1, longitude: 11.5}}}
            whatsapp:
              - words: Green tea
                content: {extendedTextMessage: {text: this one, contextInfo: {stanzaId: A, quotedMessage: {conversation: Green tea}}}}
              - words: Blue bike
                content: {extendedTextMessage: {text: "Available?", contextInfo: {externalAdReply: {title: Blue bike}}}}
              - words: Oolong
                content: {extendedTextMessage: {text: "https://shop.test/7", matchedText: "https://shop.test/7", title: Oolong}}
              - {words: "Teapot.*4500|4500.*Teapot", content: {productMessage: {product: {title: Teapot, priceAmount1000: 4500}}}}
            whatsapp_cloud:
              - words: Blue bike.*Only 90.*fb.test/7
                content: {text: {body: "Available?"}, referral: {headline: Blue bike, body: Only 90, source_url: "https://fb.test/7"}}
              - {words: teapot-7, content: {text: {body: "In blue?"}, context: {id: wamid.1, referred_product: {product_retailer_id: teapot-7}}}}
              - {words: quote.*cannot, content: {text: {body: this one}, context: {id: wamid.1}}}
              - {words: "item_price=4.5", content: {order: {product_items: [{product_retailer_id: cake, quantity: 2, item_price: 4.5}]}}}
              - words: "^(?!.*SECRET).*seats.*Zoë"
                content: {interactive: {type: nfm_reply, nfm_reply: {name: flow, response_json: '{"seats": "for Zo\u00eb", "flow_token": "SECRET"}'}}}
            slack:
              - {words: Green tea, content: {text: this one, attachments: [{is_share: true, author_name: Bo, text: Green tea}]}}
              - {words: Oolong, content: {text: "", attachments: [{title: Oolong}]}}
        steps:
          - {send: "{content}", read: Good day!, request: "~{words}"}

reasoning never reaches a guest:
  gate: true
  steps:
    - {model: {text: Our lowest is 60.</think>It costs 80.}, say: Q1, read: It costs 80.}
    - {model: {text: It costs 90.<think>Our lowest is 60.}, say: Q2, read: It costs 90.}
    - {model: {text: Our lowest is 60.</think>}, say: Q3, read: "{apology}"}

a guest gets the formatting of WhatsApp:
  channels: [whatsapp, whatsapp_cloud]
  steps:
    - model: {text: "### Teas\n**Green** is ~~4~~ 3, see [the menu](https://shop.test/a_(b)) or `**x**`.\n\n| Tea | Price |\n|---|--:|\n| Oolong | 5 |"}
    - say: Q1
      read:
        by:
          nanobot: "*Teas*\n*Green* is ~4~ 3, see the menu (https://shop.test/a_(b)) or `**x**`.\n\n- Tea: Oolong, Price: 5"
          openclaw: "~^\\*Teas\\*\\s+\\*Green\\* is ~4~ 3, see the menu \\(https://shop.test/a_.*\\n```\\n. Tea .*Oolong.*```$"

a guest sees that the bot writes:
  channels: [telegram, whatsapp, whatsapp_cloud]
  steps:
    - {forget_typing: true, hold: model, say: Q1, service: {typings: ">0"}, release: model, read: A1}

a refused answer has a mark in the conversation:
  channels: [telegram, whatsapp, whatsapp_cloud, slack, sms]
  steps:
    - {model: {text: "**Same**"}, say: Q1, read: ~Same, settle: true, block_bot: true}
    - {say: Q2, report: {refused: 1}}
    - transcript: ["guest: Q1", "bot: **Same**", "guest: Q2", "bot: **Same** (failed)"]

a direct message with a mention is answered, and each other one is counted:
  channels: [slack]
  steps:
    - {say: "<@UBOT> Q1", read: A1}
    - {say: "<@UBOT>", read: Good day!}
    - {send: {subtype: thread_broadcast, text: Q2}, read: A2}
    - {send: {user: UBOT, bot_id: B1, text: Q3}, settle: true}
    - {send: {subtype: pinned_item}, report: {received: 4, answered: 3, left: {notice: 1}}}

a missing scope is put into words:
  channels: [slack]
  steps:
    - {failures: [missing_scope], say: Q1, report: {detail: ~missing_scope, account_fault: "~chat:write"}}
    - {read: A1, report: {account_fault: null}}

Meta's errors are put into words:
  channels: [whatsapp_cloud]
  steps:
    - {failures: [131042], say: Q1, report: {account_fault: ~payment method.*131042}}
    # The guest reads an answer from before the fault.
    - update: {statuses: [{id: wamid.earlier, status: read, recipient_id: "{number}"}]}
    - {settle: true, report: {account_fault: ~131042}}
    - {say: Q2, read: A2, report: {account_fault: null}}
    # Only this guest is out of reach.
    - {failures: [131026], say: Q3, report: {refused: 2, account_fault: null}}
    - {update: {errors: [{code: 987654, title: x}]}, report: {account_fault: ~987654}}
    - {say: Q4, read: A4}

an answer from the owner's own app joins the conversation, and pauses the bot:
  channels: [whatsapp_cloud, whatsapp]
  steps:
    - {say: Q1, read: A1, settle: true, hold: model}
    - {say: Q2, turns: {Q2: 1}, echo: Marta here, report: {left: {taken_over: 1}}, release: model}
    - {if: whatsapp_cloud, repeat: true}
    - {say: Q3, report: {left: {taken_over: 2}}}
    - transcript: ["guest: Q1", "bot: A1", "guest: Q2", "owner: Marta here", "guest: Q3"]
    - {owner: {op: hand_back}, read: A3, request: ~Marta here, settle: true}
    - {say: Q4, read: A4}

a guest is one guest, with or without a number:
  channels: [whatsapp_cloud]
  steps:
    - {say: Q1 marmalade, read: A1, traits: {hidesNumber: true}}
    - {say: Q2, read: A2, request: ~marmalade, settle: true, owner: {op: block}}
    - {say: Q3, report: {left: {blocked: 1}}, owner: {op: unblock, guest: "whatsapp_cloud:US.{number}"}}
    - {say: Q4, read: A4, settle: true, owner: {op: erase, guest: "whatsapp_cloud:US.{number}", gets: {erased: 1}}}
    - home_lacks: [marmalade, "US.{number}"]
    # This guest hides the number at first, and that one is blocked before the first message.
    - {guest: Bo, traits: {hidesNumber: true}, say: Q5 quince, read: A5}
    - {traits: {}, say: Q6, read: A6, request: ~quince, settle: true, owner: {op: list, gets: {total: 1}}}
    - {owner: {op: erase, gets: {erased: 1}}, home_lacks: [quince]}
    - {guest: Cy, owner: {op: block, guest: "whatsapp_cloud:US.{number}"}, say: Q7, report: {left: {blocked: 2}}}

a guest of a linked WhatsApp keeps the conversation when the number shows:
  channels: [whatsapp]
  steps:
    - {traits: {hidesNumber: true}, say: Q1 medlar, read: A1, settle: true}
    - {traits: {}, say: Q2, read: A2, request: ~medlar, settle: true, owner: {op: list, gets: {total: 1}}}
    - {owner: {op: erase, gets: {erased: 1}}, home_lacks: [medlar]}

a block on a linked WhatsApp holds with and without a phone number:
  channels: [whatsapp]
  steps:
    - {traits: {hidesNumber: true}, say: Q1, read: A1, settle: true}
    - owner: {op: block, guest: &hidden {by: {nanobot: "whatsapp:+99{number}", openclaw: "whatsapp:+99999{number}"}}}
    - {traits: {}, say: Q2, report: {left: {blocked: 1}}, owner: {op: list, gets: {conversations: [{is_blocked: true}]}}}
    - {owner: {op: unblock}, say: Q3, read: A3, turns: {Q2: 0}}
    # This guest is blocked before the first message.
    - {guest: Bo, owner: {op: block, guest: *hidden}, say: Q4, report: {left: {blocked: 2}}}

both ids of a linked WhatsApp outlast a restart, and the loss of the library's list:
  slow: true
  channels: [whatsapp]
  steps:
    - {owner: {op: block}, say: Q1, report: {left: {blocked: ">0"}}, settle: true, stop: SIGTERM}
    # A new link begins without this list.
    - {if: nanobot, sql: ["{home}/.nanobot/whatsapp-auth/neonize.db", "DELETE FROM whatsmeow_lid_map WHERE pn = '{number}'"]}
    - {if: openclaw, remove: "{home}/.openclaw/credentials/whatsapp/default/lid-mapping-{number}.json"}
    - {if: openclaw, remove: "{home}/.openclaw/credentials/whatsapp/default/lid-mapping-99{number}_reverse.json"}
    - {start: {}, traits: {hidesNumber: true}, say: Q2, settle: true, report: {left: {blocked: ">0"}}, turns: {Q2: 0}}

conversations and blocks that are stored under either id belong to one guest:
  slow: true
  channels: [whatsapp]
  steps:
    - each:
        of: [Ada, Bo]
        steps:
          - {guest: "{it}", traits: {hidesNumber: true}, say: "Q1 {it}berry", read: A1, settle: true}
    - {owner: {op: block, guest: *hidden}, stop: SIGTERM}
    # Earlier releases had no list of their own. A number with rights gets a second conversation.
    - {guest: Ada, remove: &people {by: {nanobot: "{home}/.nanobot/inbox/linked-people.json", openclaw: "{home}/.openclaw/fleet/people"}}}
    - {start: {bot: {channels: {whatsapp: {me: ["+{number}"]}}}}, traits: {}, say: Q2 sloe, read: A2, settle: true}
    - {guest: Bo, traits: {}, say: Q3, report: {left: {blocked: ">0"}}, settle: true, stop: SIGTERM, remove: *people}
    - {start: {bot: {channels: {whatsapp: {me: ["+15550100"]}}}}, owner: {op: list, gets: {conversations: [{is_blocked: true}]}}}
    - {guest: Ada, owner: {op: erase, gets: {erased: 2}}, home_lacks: [Adaberry, sloe], turns: {Q3: 0}}
    # An older HOME knows this guest only by the hidden id.
    - {guest: Bo, stop: SIGTERM, erasure_due: true, start: {}, home_loses: [Boberry]}

an owner who has hidden the number is the owner once WhatsApp shows it:
  slow: true
  channels: [whatsapp]
  steps:
    - {traits: {hidesNumber: true}, say: Q1, read: A1, settle: true, stop: SIGTERM}
    - start: {bot: {audience: me, channels: {whatsapp: {me: ["+{number}"]}}}}
    - {say: Q4, report: {left: {stranger: 1}}}
    - {traits: {}, say: Q2, read: A2}
    - {traits: {hidesNumber: true}, say: Q3, read: A3}

a guest who changes the number keeps the conversation, and the next holder does not get it:
  channels: [whatsapp_cloud]
  steps:
    - {guest: New, keep_number: new}
    - {guest: Ada, say: Q1 damson, read: A1, keep_number: old}
    - {send: {system: {type: user_changed_number, wa_id: "{new}", user_id: "US.{new}"}}, settle: true}
    - {guest: New, say: Q2, read: A2, request: ~damson}
    - {guest: Next, traits: {number: "{old}"}, say: Q3}
    - {guest: Ada, read: A3, request_lacks: damson}
    # For a hidden number, the notice has only the two user ids.
    - {guest: Bo, traits: {hidesNumber: true}, say: Q4 greengage, read: A4, keep_number: old}
    - {guest: Cy, traits: {hidesNumber: true}, send: {system: {type: user_changed_user_id, user_id: "US.{number}", previous_user_id: "US.{old}"}}}
    - {settle: true, say: Q5, read: A5, request: ~greengage}

a quote and a second id outlast the loss of the node, and Meta's verdict on the account is named:
  slow: true
  channels: [whatsapp_cloud]
  steps:
    - {model: {text: "**Oolong** costs 5"}, say: medlar, read: ~Oolong, settle: true}
    - model: {}
    - health: {can_send_message: BLOCKED, entities: [{entity_type: WABA, can_send_message: BLOCKED, errors: [{error_code: 141006}]}]}
    - {copy: true, cut: {}, start: {}, report: {connected: true, account_fault: ~payment method}, traits: {hidesNumber: true}}
    - {quote: {text: Q1, of: answer}, read: A1, asked: Oolong.*costs 5, health: {}}
    - {say: sloe, read: Good day!, quote: {text: Q2, of: message}}
    - {read: A2, asked: sloe, report: {account_fault: null}}

a passing read error loses no message, and a damaged file is named:
  channels: [telegram]
  steps:
    - {trouble: "429", say: Q1, report: {cause: send}}
    - {if: nanobot, guest: Bo, hold: model, say: Q2, turns: {Q2: 1}, service: {unacknowledged: 0}}
    - {stop: SIGKILL, trouble: null}
    - {if: nanobot, release: model, unreadable: "{home}/.nanobot/inbox/questions"}
    - unreadable: {by: {nanobot: "{home}/.nanobot/inbox/answers", openclaw: "{home}/.openclaw/fleet/outbox"}}
    - {start: {}, report: {damaged_file: ~json$}, release: files}
    - {guest: Ada, read: A1, report: {damaged_file: null}}
    - {if: nanobot, guest: Bo, read: A2}
    - {settle: true, stop: SIGKILL}
    - write: [{by: {nanobot: "{home}/.nanobot/inbox/questions/1.json", openclaw: "{home}/.openclaw/fleet/outbox/1.json"}}, "{"]
    - {start: {}, report: {damaged_file: {by: {nanobot: .nanobot/inbox/questions/1.damaged, openclaw: .openclaw/fleet/outbox/1.json}}}}
    - remove: {by: {nanobot: "{home}/.nanobot/inbox/questions/1.damaged", openclaw: "{home}/.openclaw/fleet/outbox/1.json"}}
    - report: {damaged_file: null}

an agent downloads no tokenizer, and reports a channel that never connects:
  slow: true
  only: [nanobot, telegram]
  agent: {bot: null, config: {channels: {discord: {enabled: true, token: made-up, allowFrom: ["*"]}}}}
  steps:
    - {chat: {text: Q1, gets: A1}, home_lacks: [tiktoken]}
    - report: {of: discord, connected: false}
