// The web chat's own words. A model has made all translations, and no native speaker has checked them.

const ENGLISH = {
  chat: "Chat", message: "Write a message", send: "Send", close: "Close", you: "You", bot: "Assistant",
  person: "Team member", writing: "The assistant is writing…", sending: "Sending…", news: "New messages",
  connecting: "Connecting again…", closed: "This chat is closed right now. This page keeps trying.",
  refused: "This could not be sent. Try again later.", forgets: "This browser will forget the chat when you leave the page.",
  waits: "A person will answer here.", invitation: "No time to wait? Tell us how to reach you.",
  name: "Name", address: "Email or phone", save: "Save", saved: "Thank you. We can reach you at:", change: "Change",
  declined: "This could not be sent. Please contact us in another way.",
};

/** @type {Record<string, string>} Each has the texts of `ENGLISH` in their order, between bars. */
const TRANSLATIONS = {
  ar: `محادثة|اكتب رسالة|إرسال|إغلاق|أنت|المساعد|أحد أعضاء الفريق|المساعد يكتب…|جارٍ الإرسال…|رسائل جديدة
    |جارٍ إعادة الاتصال…|المحادثة مغلقة حاليًا. ستواصل الصفحة المحاولة.|تعذّر الإرسال. حاول مرة أخرى لاحقًا.
    |لن يحتفظ المتصفح بالمحادثة عند مغادرة الصفحة.|سيرد عليك أحد أعضاء الفريق هنا.|لا وقت للانتظار؟ أخبرنا كيف نتواصل معك.
    |الاسم|البريد الإلكتروني أو الهاتف|حفظ|شكرًا لك. يمكننا التواصل معك عبر:|تعديل
    |تعذّر الإرسال. يُرجى التواصل معنا بطريقة أخرى.`,
  de: `Chat|Nachricht schreiben|Senden|Schließen|Sie|Assistent|Teammitglied|Der Assistent schreibt…|Wird gesendet…|Neue Nachrichten
    |Verbindung wird wiederhergestellt…|Der Chat ist gerade geschlossen. Die Seite versucht es weiter.|Senden nicht möglich. Bitte versuchen Sie es später.
    |Dieser Browser vergisst den Chat, wenn Sie die Seite verlassen.|Jemand aus dem Team antwortet Ihnen hier.|Keine Zeit zu warten? Sagen Sie uns, wie wir Sie erreichen.
    |Name|E-Mail oder Telefon|Speichern|Danke. Wir erreichen Sie unter:|Ändern
    |Senden nicht möglich. Bitte kontaktieren Sie uns auf anderem Weg.`,
  es: `Chat|Escribe un mensaje|Enviar|Cerrar|Tú|Asistente|Miembro del equipo|El asistente está escribiendo…|Enviando…|Mensajes nuevos
    |Reconectando…|El chat está cerrado ahora. La página sigue intentándolo.|No se pudo enviar. Inténtalo más tarde.
    |Este navegador olvidará el chat cuando salgas de la página.|Una persona te responderá aquí.|¿No puedes esperar? Dinos cómo contactarte.
    |Nombre|Correo o teléfono|Guardar|Gracias. Podemos contactarte en:|Cambiar
    |No se pudo enviar. Contáctanos por otro medio.`,
  fr: `Chat|Écrire un message|Envoyer|Fermer|Vous|Assistant|Membre de l’équipe|L’assistant écrit…|Envoi…|Nouveaux messages
    |Reconnexion…|Le chat est fermé pour le moment. La page continue d’essayer.|Envoi impossible. Réessayez plus tard.
    |Ce navigateur oubliera le chat quand vous quitterez la page.|Une personne vous répondra ici.|Pas le temps d’attendre ? Dites-nous comment vous joindre.
    |Nom|E-mail ou téléphone|Enregistrer|Merci. Nous pouvons vous joindre ici :|Modifier
    |Envoi impossible. Contactez-nous par un autre moyen.`,
  it: `Chat|Scrivi un messaggio|Invia|Chiudi|Tu|Assistente|Membro del team|L’assistente sta scrivendo…|Invio…|Nuovi messaggi
    |Riconnessione…|La chat è chiusa al momento. La pagina continua a provare.|Invio non riuscito. Riprova più tardi.
    |Questo browser dimenticherà la chat quando lascerai la pagina.|Una persona ti risponderà qui.|Non puoi aspettare? Dicci come contattarti.
    |Nome|Email o telefono|Salva|Grazie. Possiamo contattarti a:|Modifica
    |Invio non riuscito. Contattaci in un altro modo.`,
  ja: `チャット|メッセージを入力|送信|閉じる|あなた|アシスタント|スタッフ|アシスタントが入力中…|送信中…|新着メッセージ
    |再接続中…|チャットは現在利用できません。接続を試み続けます。|送信できませんでした。後でもう一度お試しください。
    |ページを離れると、このブラウザにチャットは残りません。|スタッフがこちらで返信します。|お待ちになれない場合は、ご連絡先をお知らせください。
    |お名前|メールまたは電話番号|保存|ありがとうございます。ご連絡先：|変更
    |送信できませんでした。別の方法でお問い合わせください。`,
  nl: `Chat|Schrijf een bericht|Versturen|Sluiten|Jij|Assistent|Medewerker|De assistent typt…|Versturen…|Nieuwe berichten
    |Opnieuw verbinden…|De chat is nu gesloten. De pagina blijft het proberen.|Versturen is niet gelukt. Probeer het later opnieuw.
    |Deze browser vergeet de chat als je de pagina verlaat.|Een medewerker antwoordt hier.|Geen tijd om te wachten? Laat weten hoe we je kunnen bereiken.
    |Naam|E-mail of telefoon|Opslaan|Bedankt. We kunnen je bereiken via:|Wijzigen
    |Versturen is niet gelukt. Neem op een andere manier contact op.`,
  pt: `Chat|Escreva uma mensagem|Enviar|Fechar|Você|Assistente|Membro da equipe|O assistente está escrevendo…|Enviando…|Novas mensagens
    |Reconectando…|O chat está fechado agora. A página continua tentando.|Não foi possível enviar. Tente mais tarde.
    |Este navegador esquecerá o chat quando você sair da página.|Uma pessoa responderá aqui.|Sem tempo para esperar? Diga como podemos falar com você.
    |Nome|E-mail ou telefone|Salvar|Agradecemos. Podemos falar com você em:|Alterar
    |Não foi possível enviar. Fale conosco por outro meio.`,
  ru: `Чат|Напишите сообщение|Отправить|Закрыть|Вы|Ассистент|Сотрудник|Ассистент печатает…|Отправка…|Новые сообщения
    |Повторное подключение…|Чат сейчас закрыт. Страница продолжает подключаться.|Не удалось отправить. Попробуйте позже.
    |Браузер забудет чат, когда вы покинете страницу.|Сотрудник ответит вам здесь.|Нет времени ждать? Сообщите, как с вами связаться.
    |Имя|Эл. почта или телефон|Сохранить|Спасибо. Ваш контакт для связи:|Изменить
    |Не удалось отправить. Свяжитесь с нами другим способом.`,
  tr: `Sohbet|Bir mesaj yazın|Gönder|Kapat|Siz|Asistan|Ekip üyesi|Asistan yazıyor…|Gönderiliyor…|Yeni mesajlar
    |Yeniden bağlanılıyor…|Sohbet şu anda kapalı. Sayfa denemeye devam ediyor.|Gönderilemedi. Daha sonra tekrar deneyin.
    |Sayfadan ayrıldığınızda bu tarayıcı sohbeti unutacak.|Bir ekip üyesi size buradan yanıt verecek.|Bekleyecek vaktiniz yok mu? Size nasıl ulaşalım?
    |Ad|E-posta veya telefon|Kaydet|Teşekkürler. Size buradan ulaşabiliriz:|Değiştir
    |Gönderilemedi. Lütfen bize başka bir yolla ulaşın.`,
  zh: `在线咨询|输入消息|发送|关闭|您|助手|工作人员|助手正在输入…|正在发送…|新消息
    |正在重新连接…|聊天暂时关闭，页面会继续尝试连接。|发送失败，请稍后再试。
    |离开页面后，此浏览器不会保留聊天记录。|工作人员将在这里回复您。|没时间等待？请留下您的联系方式。
    |姓名|邮箱或电话|保存|谢谢。您的联系方式：|修改
    |发送失败，请通过其他方式联系我们。`,
};

export const LANGUAGE = navigator.languages.map((it) => it.split("-")[0].toLowerCase())
  .find((it) => it === "en" || it in TRANSLATIONS) ?? "en";
export const DIRECTION = LANGUAGE === "ar" ? "rtl" : "ltr";

const translated = TRANSLATIONS[LANGUAGE]?.split(/\s*\|/) ?? Object.values(ENGLISH);
export const TEXTS = /** @type {typeof ENGLISH} */ (
  Object.fromEntries(Object.keys(ENGLISH).map((key, index) => [key, translated[index]])));
